#!/usr/bin/env bash
# Checks what Rust's tools do not: JavaScript, TypeScript, Python, comments, shell scripts,
# workflows and the GitHub Action, the Compose file.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

bin=$tools/lint/bin
[ -x "$bin/zizmor" ] || { say "lint: the linters are missing; run: just setup"; exit 1; }

crates/redlatch-wasm/npm/test/node_modules/.bin/biome ci --error-on-warnings
"$bin/ruff" check --quiet --config scripts/ruff.toml
"$bin/ruff" format --quiet --config scripts/ruff.toml --check
# One at a time: they are programs, and several have one name.
git ls-files '*.py' ':!*/test_*' ':!harness/tests' | xargs -n 1 "$bin/mypy" \
    --cache-dir target/mypy --check-untyped-defs --ignore-missing-imports --no-error-summary
# Rows of tables cannot be wrapped.
if LC_ALL=C.UTF-8 git --no-pager grep -nP '^(?=.{101}) *(//[/!]?|/\*\*|\*|#|--) (?!\|)' -- \
    '*.rs' '*.ts' '*js' '*.py' '*.sh' '*.lua'; then
    say "lint: these comments have more than 100 columns"
    exit 1
fi
# Fails if no job of the workflows runs a stage.
python3 -B scripts/stages.py gate >/dev/null
"$bin/shellcheck" --external-sources --source-path=SCRIPTDIR .ci/run scripts/just scripts/*.sh
schema() { "$bin/check-jsonschema" --quiet --builtin-schema "vendor.$1" "${@:2}"; }
schema github-workflows .github/workflows/*.yml
schema github-actions action.yml
schema dependabot .github/dependabot.yml
schema compose-spec compose.yaml
# How a workflow could be abused.
"$bin/zizmor" --offline --quiet --no-progress .github action.yml
