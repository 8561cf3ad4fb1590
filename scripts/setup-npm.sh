# shellcheck shell=bash
# What the npm package and the website need beside Node and a browser, sourced by setup.sh: the
# packages of their lock files.

npm_package=crates/redlatch-wasm/npm

# setup_npm_folder FOLDER: its node_modules are those of its lock file. No package runs a script of
# its own.
setup_npm_folder() {
    local folder=$1
    if cmp -s "$folder/package-lock.json" "$folder/node_modules/.installed.json"; then return; fi
    say "setup: npm ci in $folder"
    if npm ci --prefix "$folder" --ignore-scripts --no-audit --no-fund >&2; then
        cp "$folder/package-lock.json" "$folder/node_modules/.installed.json"
    else
        miss "the npm packages of $folder" "they build and test the npm package and the website" \
            "the message of npm above says why they could not be installed"
    fi
}

if has_node; then
    setup_npm_folder "$npm_package"
    setup_npm_folder "$npm_package/test"
fi
