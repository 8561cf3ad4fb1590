"""Runs a WASI command with wasi:http, as `wasmtime run -S http -S inherit-env FILE` does."""

import sys

from wasmtime import Engine, Store, WasiConfig
from wasmtime.component import Component, Linker


def main(path: str) -> int:
    engine = Engine()
    linker = Linker(engine)
    linker.add_wasip2()
    linker.add_wasi_http()

    wasi = WasiConfig()
    wasi.inherit_env()
    wasi.inherit_stdout()
    wasi.inherit_stderr()
    store = Store(engine)
    store.set_wasi(wasi)
    store.set_wasi_http()

    instance = linker.instantiate(store, Component.from_file(engine, path))
    interface = instance.get_export_index(store, "wasi:cli/run@0.2.0")
    index = instance.get_export_index(store, "run", interface)
    run = index and instance.get_func(store, index)
    if not run:
        sys.exit(f"{path} is not a command")
    return 0 if run(store).tag == "ok" else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
