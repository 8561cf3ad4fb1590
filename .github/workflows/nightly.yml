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
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
      seed: ${{ steps.list.outputs.seed }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Read the jobs from scripts/stages.py
        id: list
        run: |
          jobs=$(python3 scripts/stages.py nightly)
          echo "jobs=$jobs" >>"$GITHUB_OUTPUT"
          echo "seed=$(date --utc +%Y%m%d)" >>"$GITHUB_OUTPUT"

  run:
    name: ${{ matrix.job }}
    needs: list
    strategy:
      fail-fast: false # a failure hides no other job
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the tests build clients of earlier commits
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 26
          package-manager-cache: false
      # The failovers have a network namespace of their own, which Ubuntu forbids by default.
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the job with the date as its base seed
        env:
          JOB: ${{ matrix.job }}
          REDLATCH_BASE_SEED: ${{ needs.list.outputs.seed }}
        run: |
          echo "repeat it: REDLATCH_BASE_SEED=$REDLATCH_BASE_SEED just test-job $JOB"
          scripts/just test-job "$JOB"
      # No seed repeats the fuzzer, or the timing of real servers.
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: findings-${{ matrix.job }}
          path: |
            target/fuzz/found
            target/redlatch-harness
            target/test-logs

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: scripts/just audit

  # Only GitHub can run action.yml. The stages test the scripts that it calls.
  action:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Install the library of the adapter
        run: |
          python3 -m venv target/plain
          target/plain/bin/pip install --quiet -r harness/adapters/plain/requirements.txt
      - uses: ./ # zizmor: ignore[self-repository] the checkout above is this commit
        with:
          command: target/plain/bin/python harness/adapters/plain/adapter.py
          args: --scenario calm --seed 1
      - run: test -s redlatch-harness/junit.xml
