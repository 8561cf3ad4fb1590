"""Each form of address that a release took still takes a lock, in the same database."""

import json
import os
import re
import tempfile
import unittest
from pathlib import Path

from last_release import REDLATCH, checkout, run
from servers import Server, reserve_port, until

# For each server that has to get the lock: addresses, and their databases. An address without a
# port is missing, because it would need a server on a fixed one.
ADDRESSES = {
    "open": [
        ("redis://{open}", 0),
        ("redis://{open}/", 0),
        ("redis://localhost:{port}", 0),
        ("redis://[::ffff:127.0.0.1]:{port}", 0),
        ("REDIS://{open}", 0),
        ("valkey://{open}", 0),
        ("redis://{open}/2", 2),
        ("redis://{open}?db=2", 2),
        ("redis://{open}?database=2", 2),
        ("redis://{open}?tls=false", 0),
        ("redis://{open}?protocol=resp3", 0),
        ("redis://{open}/2?protocol=2", 2),
        ("redis://{open}?client_name=app@host", 0),
        ("rediss://{open_tls}", 0),
        ("redis://{open_tls}?tls=true", 0),
        ("redis://{open_tls}/2?ssl=true", 2),
        ("valkeys://{open_tls}/2", 2),
        ("redis+unix://{open_socket}", 0),
        ("valkey+unix://{open_socket}", 0),
        ("unix://{open_socket}", 0),
        ("unix:{open_socket}", 0),
        ("redis+unix:{open_socket}?db=2", 2),
        ("redis+sentinel://{sentinel}/open", 0),
        ("redis+sentinel://{sentinel}/open/", 0),
        ("redis+sentinel://{sentinel},{sentinel2}/open/2", 2),
        ("redis+sentinel://{sentinel}/open?protocol=resp3", 0),
        ("redis+sentinel://{guarded_sentinel}/open?sentinel_password=a#b", 0),
        ("redis+sentinel://{guarded_sentinel}/open?sentinel_password=a%23b", 0),
        ("redis+sentinel://{guarded_sentinel}/open?sentinel_username=me&sentinel_password=a/?b", 0),
        ("rediss+sentinel://{sentinel_tls},{sentinel2_tls}/secure/2", 2),
    ],
    "guarded": [
        ("redis://:ses%40me@{guarded}", 0),
        ("redis://:ses@me@{guarded}", 0),
        ("redis://me:sesame@{guarded}/1", 1),
        ("redis://me:%23%2F%3F%2C%25%20@{guarded}/0", 0),
        ("rediss://me:sesame@{guarded_tls}", 0),
        ("redis+unix://{guarded_socket}?user=me&pass=sesame", 0),
        ("redis+unix://{guarded_socket}?user=me&pass=ab'", 0),
        ("redis+unix://{guarded_socket}?pass=ses@me&db=1", 1),
        ("redis+sentinel://me:sesame@{sentinel},{sentinel2}/guarded/1", 1),
        (
            "redis+sentinel://me:sesame@{guarded_sentinel}/guarded"
            "?sentinel_username=me&sentinel_password=sesame",
            0,
        ),
    ],
    "cluster": [
        ("redis+cluster://{cluster}", 0),
        ("redis+cluster://{cluster},localhost:{cluster_port}", 0),
        ("redis+cluster://me:sesame@{cluster}/0?protocol=resp3", 0),
    ],
    "secure_cluster": [("rediss+cluster://{secure_cluster_tls}", 0)],
}
PASSWORDS = ["sesame", "ab'", "a/?b", "#/?,% "]


class Addresses(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.servers, cls.places = {}, {}
        certificate = (
            "req -x509 -newkey rsa:2048 -nodes -subj /CN=redis -keyout key.pem -out cert.pem"
            " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
        )
        run("openssl", *certificate.split(), cwd=cls.folder)

        clusters = [cls.start_cluster("cluster", "no"), cls.start_cluster("secure_cluster", "yes")]
        cls.start("open")
        cls.start("guarded").ask("CONFIG", "SET", "requirepass", "ses@me")
        cls.start_sentinel("sentinel")
        cls.start_sentinel("sentinel2")
        cls.start_sentinel("guarded_sentinel").ask("ACL", "SETUSER", "default", ">a#b")
        for it in clusters:
            until("a cluster is up", lambda it=it: "cluster_state:ok" in it.ask("CLUSTER", "INFO"))
        cls.places["port"] = cls.servers["open"].port
        cls.places["cluster_port"] = cls.servers["cluster"].port

    @classmethod
    def start(cls, name, *flags, settings=""):
        folder = cls.folder / name
        folder.mkdir()
        port, tls_port, bus_port = (reserve_port() for _ in range(3))
        (folder / "redis.conf").write_text(f"""
            unixsocket {folder}/socket
            tls-port {tls_port}
            tls-cert-file {cls.folder}/cert.pem
            tls-key-file {cls.folder}/key.pem
            tls-ca-cert-file {cls.folder}/cert.pem
            tls-auth-clients no
            {settings.format(bus_port=bus_port)}
        """)
        server = cls.servers[name] = Server(str(folder), f"{folder}/redis.conf", *flags, port=port)
        cls.addClassCleanup(server.kill)
        server.ask(
            "ACL", "SETUSER", "me", "on", "~*", "&*", "+@all", *(f">{it}" for it in PASSWORDS)
        )
        cls.places[name] = f"127.0.0.1:{port}"
        cls.places[f"{name}_tls"] = f"127.0.0.1:{tls_port}"
        cls.places[f"{name}_socket"] = folder / "socket"
        return server

    @classmethod
    def start_cluster(cls, name, tls):
        settings = f"""
            cluster-enabled yes
            cluster-port {{bus_port}}
            cluster-announce-ip 127.0.0.1
            tls-cluster {tls}
        """
        server = cls.start(name, settings=settings)
        server.ask("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
        return server

    @classmethod
    def start_sentinel(cls, name):
        # They only name their primaries. Two do not let them in, but must not count as down.
        primaries = {"open": "open", "guarded": "guarded", "secure": "open_tls"}
        settings = "\n".join(
            f"sentinel monitor {primary} {cls.places[place].replace(':', ' ')} 9\n"
            f"sentinel down-after-milliseconds {primary} 3600000"
            for primary, place in primaries.items()
        )
        return cls.start(name, "--sentinel", settings=settings)

    def is_locked(self, server, database, *flags, **variables):
        """Whether the database has the lock while the command runs."""
        place = ["-p", self.servers[server].port, "-n", str(database)]
        look = ["redis-cli", *place, "--user", "me", "--pass", "sesame", "EXISTS", "job"]
        env = {
            "PATH": os.environ["PATH"],
            "XDG_CONFIG_HOME": self.folder,
            "SSL_CERT_FILE": self.folder / "cert.pem",
        }
        return run(REDLATCH, "run", *flags, "job", "--", *look, env=env | variables) == "1\n"

    def test_each_takes_a_lock_as_a_flag_in_the_environment_and_in_a_file(self):
        file = self.folder / "nodes.toml"
        for server, addresses in ADDRESSES.items():
            for form, database in addresses:
                address = form.format(**self.places)
                file.write_text(f"nodes = {json.dumps([address])}")
                with self.subTest(form):
                    self.assertTrue(self.is_locked(server, database, "-n", address))
                    self.assertTrue(self.is_locked(server, database, REDLATCH_NODES=address))
                    self.assertTrue(self.is_locked(server, database, "--config", file))

    def test_commas_separate_both_nodes_and_their_hosts(self):
        nodes = [
            "redis+sentinel://{sentinel},{sentinel2}/open",
            "redis+cluster://{cluster},localhost:{cluster_port}",
            "redis://me:sesame@{guarded}",
        ]
        for separator in ",", " ", ",\n":
            listed = separator.join(nodes).format(**self.places)
            env = {"XDG_CONFIG_HOME": self.folder, "REDLATCH_NODES": listed}
            lease = run(REDLATCH, "acquire", "--json", "listed", env=env)
            self.assertTrue(
                json.loads(run(REDLATCH, "release", "--json", input=lease, env=env))["released"]
            )

    def test_a_node_without_a_check_of_certificates_does_not_stop_the_others(self):
        # The releases took this address, but were built without the means to connect to it.
        nodes = "redis://{open} redis+cluster://{cluster} rediss://{guarded_tls}/#insecure"
        self.assertTrue(self.is_locked("open", 0, REDLATCH_NODES=nodes.format(**self.places)))

    def test_a_lock_in_another_database_would_be_noticed(self):
        self.assertFalse(self.is_locked("open", 0, "-n", f"redis://{self.places['open']}/2"))

    def test_no_scheme_of_a_guide_is_left_out(self):
        tested = {form.split(":")[0] for forms in ADDRESSES.values() for form, _ in forms}
        guide = (checkout() / "docs/connections.md").read_text()
        schemes = set(re.findall(r"`((?:redis|valkey|unix)[\w+]*)://", guide))
        self.assertTrue(schemes)
        self.assertLessEqual(schemes, tested)
