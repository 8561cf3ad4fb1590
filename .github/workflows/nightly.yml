# Runs what is too slow for every commit, with seeds that no earlier night has had.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests build clients of earlier commits
      - run: python3 -m pip install --quiet --upgrade --target target/just -r scripts/just.txt
      - name: Run the nightly recipe with the date as its base seed
        env:
          REDLATCH_ALL_FEATURES: 1 # all steps share one build
        run: |
          REDLATCH_BASE_SEED=$(date --utc +%Y%m%d)
          export REDLATCH_BASE_SEED
          echo "repeat it: REDLATCH_BASE_SEED=$REDLATCH_BASE_SEED just test-nightly"
          target/just/bin/just test-nightly
      # No seed repeats the fuzzer, or the timing of real servers.
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: findings
          path: |
            target/fuzz/found
            target/redlatch-harness
            target/test-logs
