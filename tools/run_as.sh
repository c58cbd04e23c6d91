#!/usr/bin/env bash
# Runs a command in a copy of this tree that belongs to an unprivileged user. Needs root.
#
#     tools/run_as.sh user make test
#     tools/run_as.sh root make test-root
#
# Root ignores the modes of files, so its tests pass where those of a user fail. The copy has the
# uncommitted changes too, and keeps what git ignores, such as .venv, from one call to the next.
# With --fresh as the first option, it keeps nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

account=quorate-test
home=/home/$account
copy=$home/${QUORATE_TEST_COPY:-$(basename "$PWD")}
fresh=
if [ "${1:-}" = --fresh ]; then
    fresh=yes
    shift
fi
if [ $# -lt 2 ] || [[ $1 != user && $1 != root ]] || [ "$(id -u)" != 0 ]; then
    echo "usage, as root: $0 [--fresh] user|root COMMAND..." >&2
    exit 2
fi
who=$1
shift

# Not from root's PATH, which may lead into a home that the user can't enter.
version=$(cat .python-version)
python=$(PATH=/usr/local/bin:/usr/bin:/usr/local/lib/pythons/$version/bin command -v "python$version") || {
    echo "$0 needs a Python $version that every user can run. tools/peers.sh installs one." >&2
    exit 2
}

install_missing() {
    local missing=()
    for program in git make rsync; do
        command -v "$program" >/dev/null || missing+=("$program")
    done
    [ ${#missing[@]} != 0 ] || return 0
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}"
}

update_copy() {
    [ -z "$fresh" ] || rm -rf "$copy"
    mkdir -p "$copy"
    rsync --archive --chown="$account:$account" --chmod=go+rX --delete-after --exclude=/.git \
        --filter=':- .gitignore' ./ "$copy/"
    # Some tests read the history. It is cloned, since the .git of a worktree is only a pointer.
    rm -rf "$copy/.git"
    git clone --quiet --bare --no-local --single-branch . "$copy/.git"
    git --git-dir="$copy/.git" config core.bare false
    git --git-dir="$copy/.git" --work-tree="$copy" reset --quiet
    # Also what an earlier command of root has left.
    find "$copy" ! -user "$account" -exec chown --no-dereference "$account:" {} +
}

install_missing
id "$account" >/dev/null 2>&1 || useradd --user-group --home-dir "$home" "$account"
# Others may enter: the nodes in root's tests run from the copy as yet another user.
install --directory --owner="$account" --group="$account" --mode=755 "$home"
update_copy

# A login's environment, and what pip and npm need to reach their registries.
environment=(LANG=C.UTF-8 "PYTHON=$python")
for name in $(compgen -e); do
    case $name in
    PIP_CACHE_DIR) ;;
    CI | TERM | QUORATE_TEST_* | PIP_* | SSL_CERT_* | *_CA_BUNDLE | *_proxy | *_PROXY | OPENBLAS_* | \
        NODE_EXTRA_CA_CERTS | NPM_CONFIG_REGISTRY)
        environment+=("$name=${!name}")
        ;;
    esac
done

cd "$copy"
if [ "$who" = root ]; then
    # Without this, git refuses a repository of another user.
    environment+=(GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory "GIT_CONFIG_VALUE_0=$copy")
    exec env -i "${environment[@]}" HOME="$HOME" \
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"
fi
exec setpriv --reuid="$account" --regid="$account" --init-groups \
    env -i "${environment[@]}" HOME="$home" USER="$account" LOGNAME="$account" \
    PATH=/usr/local/bin:/usr/bin:/bin "$@"
