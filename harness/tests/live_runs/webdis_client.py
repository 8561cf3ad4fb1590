"""A lock on one Webdis, whose requests have `random` names or those of a `counter`.

With `times-out`, c1 ignores its response, as if it had come too late."""

import json
import sys
import uuid
from urllib.request import ProxyHandler, build_opener

for line in sys.stdin:
    request = json.loads(line)
    if request["op"] == "init":
        node, reply = request["nodes"][0], {"ok": True, "name": "webdis", "caps": []}
        times_out = "times-out" in sys.argv and request["client"] == "c1"
    else:
        name = uuid.uuid4().hex if sys.argv[1] == "random" else request["id"]
        url = f"{node}/SET/{request['resource']}/1/NX/PX/{request['ttl_ms']}?callback=r{name}"
        answer = build_opener(ProxyHandler({})).open(url).read().decode()
        if times_out:
            reply = {"ok": False, "kind": "timeout", "error": "no response"}
        elif answer.startswith(f"r{name}(") and '"OK"' in answer:
            reply = {"ok": True, "handle": "h", "valid_ms": request["ttl_ms"] / 2}
        else:
            reply = {"ok": False, "kind": "other", "error": "not granted"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
