#!/usr/bin/env bash
# Puts servers that this system may not package below target/servers: all, or those that the
# arguments name.
#   redis       knows DELEX, for the tests of the plain dialect
#   valkey      knows DELIFEQ, likewise
#   webdis      the oldest version that Redlatch supports, or a newer one
#   webdis-old  may answer a request with the answer to another, which must not count as a vote
# Nothing is installed: the packages of Debian's releases are unpacked there, with the libraries
# they need, and run by a wrapper. Exits 0 only when all are there in the right version; takes a
# moment when they already were.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# Other suites, places and versions: compat.sh.
servers=${SERVERS_PLACE:-$root/target/servers}
suites=${SERVERS_SUITES:-bookworm sid experimental}
redis_min=${SERVERS_REDIS:-8.4}   # the first with DELEX and SET … IFEQ
valkey_min=${SERVERS_VALKEY:-9.0} # the first with DELIFEQ; SET … IFEQ came with 8.1
webdis_min=0.1.20                 # the first that drops the answer to a request whose client has gone
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
image=debian:12

program() { # program NAME: its path
    case $1 in
        webdis*) echo "$servers/$1/webdis" ;;
        *) echo "$servers/$1/$1-server" ;;
    esac
}

version_of() {
    case $1 in
        # It has no option that tells; the text is in the program, which the wrapper runs.
        webdis*) grep -ahos 'Webdis [0-9.]* up' "$(program "$1")" "$servers/$1/root/usr/bin/webdis" | cut -d ' ' -f 2 ;;
        *) "$(program "$1")" --version 2>/dev/null | sed -n 's/.* v=\([0-9.]*\).*/\1/p' ;;
    esac
}

is_older() { [ "$1" != "$2" ] && [ "$(printf '%s\n%s\n' "$1" "$2" | sort -V | head -n 1)" = "$1" ]; } # is_older VERSION THAN

wanted_version() { # wanted_version NAME: in words
    case $1 in
        redis) echo "$redis_min or newer" ;;
        valkey) echo "$valkey_min or newer" ;;
        webdis) echo "$webdis_min or newer" ;;
        webdis-old) echo "before $webdis_min" ;;
    esac
}

is_there() { # is_there NAME
    local version
    version=$(version_of "$1") || true
    [ -n "$version" ] || return 1
    case $1 in
        redis) ! is_older "$version" "$redis_min" ;;
        valkey) ! is_older "$version" "$valkey_min" ;;
        webdis) ! is_older "$version" "$webdis_min" ;;
        webdis-old) is_older "$version" "$webdis_min" ;;
    esac
}

missing() { # missing NAME…
    local name
    for name in "$@"; do is_there "$name" || echo "$name"; done
}

# The mirror that this machine uses already, so that none is named here.
mirror() {
    # shellcheck disable=SC1091,SC2016 # every Debian has the file; apt replaces its own $(…)
    apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' \
        "Codename: $(. /etc/os-release && echo "${VERSION_CODENAME:-}")" 2>/dev/null | head -n 1
}

# An apt of its own, with other sources, lists and cache: the system's is neither asked nor changed.
write_apt_config() { # write_apt_config MIRROR
    mkdir -p "$apt/lists/partial" "$apt/archives/partial"
    : >"$apt/status"
    local suite
    for suite in $suites; do echo "deb [signed-by=$keyring] $1 $suite main"; done >"$apt/sources.list"
    cat >"$apt/apt.conf" <<EOF
Dir::Etc::SourceList "$apt/sources.list";
Dir::Etc::SourceParts "/dev/null";
Dir::Etc::Preferences "/dev/null";
Dir::Etc::PreferencesParts "/dev/null";
Dir::State::Lists "$apt/lists";
Dir::State::Status "$apt/status";
Dir::Cache "$apt";
Dir::Cache::pkgcache "pkgcache.bin";
Dir::Cache::srcpkgcache "srcpkgcache.bin";
APT::Sandbox::User "$(id -un)";
Acquire::Languages "none";
Acquire::Retries "3";
Acquire::GzipIndexes "false";
Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
Acquire::IndexTargets::deb::DEP-11-icons-small::DefaultEnabled "false";
Acquire::IndexTargets::deb::DEP-11-icons::DefaultEnabled "false";
EOF
}

# libraries PACKAGE…: the libraries that they depend on, one step deep
libraries() {
    [ $# -gt 0 ] || return 0
    apt-cache -c "$apt/apt.conf" show --no-all-versions "$@" |
        sed -n 's/^\(Pre-\)\{0,1\}Depends: //p' | tr ',' '\n' | sed 's/^ *//; s/[ :|(].*//' | { grep '^lib' || true; } | sort -u
}

unpack() { # unpack NAME
    local name=$1 package=$1-tools run="$1-server" binary="$1-check-rdb" order=-V found more place loader libc
    case $name in
        webdis*) package=webdis run=webdis binary=webdis ;;
    esac
    if [ "$name" = webdis-old ]; then order=-rV; fi
    package=$package=$(apt-cache -c "$apt/apt.conf" madison "$package" | cut -d '|' -f 2 | tr -d ' ' | sort "$order" | tail -n 1)
    found=$(libraries "$package")
    # shellcheck disable=SC2046,SC2086 # lists of words
    while more=$(printf '%s\n' $found $(libraries $found) | sort -u) && [ "$more" != "$found" ]; do found=$more; done
    place="$servers/$name.new"
    rm -rf "$place"
    mkdir -p "$place/root"
    # shellcheck disable=SC2086 # a list of words
    (cd "$apt/archives" && apt-get -c "$apt/apt.conf" -qq download "$package" $found >/dev/null)
    local deb
    for deb in "$apt"/archives/*.deb; do dpkg-deb -x "$deb" "$place/root" && rm "$deb"; done
    # Debian 12 still has them outside of usr/.
    loader=$(cd "$place/root" && find . -type f -name 'ld-linux*.so.*' | sort | head -n 1)
    libc=$(cd "$place/root" && find . -type f -name libc.so.6 | sort | head -n 1)
    libc=${libc%/*}
    libc=${libc#./}
    libc=${libc#usr/}
    rm -rf "$place/root/usr/share" "$place/root/etc" "$place/root/var"
    # The server of Redis and its checkers are one program, which looks at the name it was called
    # by.
    cat >"$place/$run" <<EOF
#!/bin/sh
root=\$(cd "\${0%/*}" && pwd)/root
exec "\$root/${loader#./}" --argv0 $run --library-path "\$root/usr/$libc:\$root/$libc" "\$root/usr/bin/$binary" "\$@"
EOF
    chmod 755 "$place/$run"
    rm -rf "${servers:?}/$name"
    mv "$place" "$servers/$name"
    say "newer-servers: $name $(version_of "$name")"
}

unpack_here() { # unpack_here NAME…
    local from name
    say "newer-servers: some 30 MB of packages, once: $*"
    apt=$(mktemp -d)
    trap 'rm -rf "$apt"' EXIT
    from=$(mirror)
    if [ -z "$from" ]; then
        if [ "$(id -u)" = 0 ]; then apt-get -qq update; else sudo -n apt-get -qq update || true; fi
        from=$(mirror)
    fi
    [ -n "$from" ] || return 0
    write_apt_config "$from"
    apt-get -c "$apt/apt.conf" -qq update
    for name in "$@"; do unpack "$name"; done
}

# Other systems know neither Debian's mirrors nor its keys. The servers bring their own libraries,
# so they run on any Linux. They arrive through a pipe, so that they do not belong to root.
unpack_in_container() { # unpack_in_container NAME…
    say "newer-servers: this is no Debian, so a container of $image downloads the packages"
    mkdir -p "$servers"
    tar -c scripts/env.sh scripts/newer-servers.sh |
        docker run --rm --interactive --workdir /tmp --env SERVERS_SUITES --env SERVERS_REDIS --env SERVERS_VALKEY \
            "$image" sh -c 'tar -x && scripts/newer-servers.sh "$@" >&2 && tar -cC target/servers "$@"' sh "$@" |
        tar -xC "$servers"
}

[ $# -gt 0 ] || set -- redis valkey webdis webdis-old
want=$(missing "$@")
if [ -z "$want" ]; then exit 0; fi
# shellcheck disable=SC2086 # a list of words
if grep -qsx ID=debian /etc/os-release; then
    unpack_here $want
elif [ "$(uname)" = Linux ] && has docker; then
    unpack_in_container $want || say "newer-servers: the container has failed"
fi
want=$(missing "$@")
for name in $want; do
    say "newer-servers: $name $(wanted_version "$name") is missing; put the program, or a link to it, at"
    say "    $(program "$name" | sed "s|^$root/||")"
done
[ -z "$want" ]
