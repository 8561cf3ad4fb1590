"""Builds the clients of earlier releases, so that the gate can do it while other tests wait."""

from test_promises import HERE, RELEASES, ROOT, build, checkout, released

for tree in [ROOT, *(checkout(release.name) for release in RELEASES)]:
    build(HERE / "worker.rs", tree)
for program in released("*.rs"):
    build(program, ROOT)
