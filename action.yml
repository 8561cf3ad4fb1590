name: Test Redis locks under faults
description: Runs your lock client, or your own tests, against real Redis servers that crash, hang and lose data
inputs:
  command:
    description: Starts your adapter, for example `python3 my_lock.py`. See docs/adapters.md
  rehearse:
    description: Instead of an adapter, your own command, for example `npm test`. It meets no outage unless `args` has `--smoke` or a scenario. See docs/harness.md
  lock:
    description: With `rehearse`, patterns for the keys of your locks, one per line, for example `lock:*`
  baseline:
    description: A file with the failures that your project accepts. See docs/harness.md
  args:
    description: Arguments of `redlatch-harness live`, by default `--smoke`, or of `redlatch-harness rehearse`, where `--smoke` tests your code for a lost and an unavailable lock. Quotes group words, but nothing is expanded, and a backslash is an ordinary character
  extra-args:
    description: Further arguments, for example `--nodes 1`, or `--quote-output` to put the end of your command's output into the uploaded files. Unlike `args`, they keep the defaults
runs:
  using: composite
  steps:
    - id: source
      run: '"$GITHUB_ACTION_PATH/scripts/action-install.sh" --cache-key >>"$GITHUB_OUTPUT"'
      shell: bash
    - id: cache
      uses: actions/cache/restore@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: ${{ steps.source.outputs.path }}
        key: ${{ steps.source.outputs.key }}
    - run: '"$GITHUB_ACTION_PATH/scripts/action-install.sh"'
      shell: bash
    - if: steps.cache.outputs.cache-hit != 'true' # before the tests, which may fail
      uses: actions/cache/save@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: ${{ steps.source.outputs.path }}
        key: ${{ steps.source.outputs.key }}
    - run: '"$GITHUB_ACTION_PATH/scripts/action.sh"'
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
        REHEARSE: ${{ inputs.rehearse }}
        LOCK: ${{ inputs.lock }}
        BASELINE: ${{ inputs.baseline }}
        ARGS: ${{ inputs.args }}
        EXTRA_ARGS: ${{ inputs.extra-args }}
    - if: always()
      uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
      with:
        name: redlatch-harness-${{ github.job }}-${{ strategy.job-index }}
        overwrite: true # by the next use in the same job, which has the same folder
        path: redlatch-harness
