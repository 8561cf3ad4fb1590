# shellcheck shell=bash
# What the npm package and the website need beside Node and a browser, sourced by setup.sh: the
# packages of their lock files.

npm_package=crates/redlatch-wasm/npm

# setup_npm_folder FOLDER [omit]: its node_modules are those of its lock file, with `omit` at least
# its `dependencies`, without their peers. No package runs a script of its own.
setup_npm_folder() {
    local folder=$1 dev=${2:-include} installed
    for installed in include "$dev"; do
        if cmp -s "$folder/package-lock.json" "$folder/node_modules/.$installed-dev.json"; then return; fi
    done
    say "setup: npm ci in $folder"
    local flags=("--$dev=dev")
    if [ "$dev" = omit ]; then flags+=(--legacy-peer-deps); fi
    if npm ci --prefix "$folder" "${flags[@]}" --ignore-scripts --no-audit --no-fund >&2; then
        cp "$folder/package-lock.json" "$folder/node_modules/.$dev-dev.json"
    else
        miss "the npm packages of $folder" "they build and test the npm package and the website" \
            "the message of npm above says why they could not be installed"
    fi
}

if has_node; then
    setup_npm_folder "$npm_package"
    setup_npm_folder "$npm_package/test" "$(if wants_all; then echo include; else echo omit; fi)"
fi
