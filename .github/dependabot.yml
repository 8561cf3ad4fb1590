version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    cooldown:
      default-days: 7

  # Cargo.toml names the oldest versions that work. By default, Dependabot changes it only for a
  # version that it does not allow.
  - package-ecosystem: cargo
    directories: [/, /examples/wasi, /examples/worker-rs, /tests/fuzz]
    schedule:
      interval: monthly
    cooldown:
      default-days: 7
    groups:
      compatible:
        update-types: [minor, patch]
    ignore:
      - dependency-name: redlatch* # a release sets their versions

  # The adapters are missing here, because the scorecard names their versions.
  - package-ecosystem: npm
    directories:
      - /crates/redlatch-wasm/npm
      - /crates/redlatch-wasm/npm/test
      - /docs/site
      - /examples/worker
      - /harness/simulator/tests/browser
      - /tests/dashboard
    schedule:
      interval: monthly
    cooldown:
      default-days: 7
    groups:
      compatible:
        update-types: [minor, patch]
    ignore:
      - dependency-name: workerd-deployed # later versions lack the clock of a deployed Worker
