name: Test Redis locks under faults
description: Runs your lock client, or your own tests, against real Redis servers that crash, hang and lose data
inputs:
  command:
    description: Starts your adapter, for example `python3 my_lock.py`. See docs/adapters.md
  rehearse:
    description: Instead of an adapter, your own command, for example `npm test`. See docs/rehearse.md
  baseline:
    description: A file with the failures that your project accepts. See docs/ci.md
  args:
    description: Arguments of `redlatch-harness live`, by default `--smoke --budget 5m`, or of `redlatch-harness rehearse`
runs:
  using: composite
  steps:
    - run: '"$GITHUB_ACTION_PATH/scripts/action.sh"'
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
        REHEARSE: ${{ inputs.rehearse }}
        BASELINE: ${{ inputs.baseline }}
        ARGS: ${{ inputs.args }}
    - if: always()
      uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
      with:
        name: redlatch-harness-${{ github.job }}-${{ strategy.job-index }}
        overwrite: true # by the next use in the same job, which has the same folder
        path: redlatch-harness
