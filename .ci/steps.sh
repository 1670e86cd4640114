# Shared by .ci/run and .ci/nightly. A step is a function. It passes, fails, or says what this machine lacks to run it.

source .ci/loopback.sh
results="$(mktemp -d)"
touch "$results/summary"

# Ends a step that cannot run on this machine.
NOT_RUN=77
not_run() {
    echo "NOT RUN: it needs $1"
    exit "$NOT_RUN"
}

need_root() { [ "$(id -u)" = 0 ] || not_run root; }

# Where Docker lacks the plugins compose and buildx, they come from conda-forge.
need_docker() {
    local prebuilt
    docker version >/dev/null 2>&1 || not_run "a running Docker engine"
    install curl:curl jq:jq
    { docker compose version && docker buildx version; } >/dev/null 2>&1 && return

    # Compose does not recognise the version of this buildx, so it must use its own builder, which later versions lack.
    prebuilt="$(realpath -m "${CARGO_TARGET_DIR:-target}/docker")"
    [ -e "$prebuilt/cli-plugins" ] ||
        { from_conda docker docker-compose=2.39 docker-buildx && ln --symbolic bin "$prebuilt/cli-plugins"; } ||
        not_run "the plugins compose and buildx of Docker, or micromamba to install them"
    export DOCKER_CONFIG="$prebuilt" COMPOSE_BAKE=false
}

# from_conda FOLDER PACKAGE...: installs packages of conda-forge into that folder of the target directory.
from_conda() {
    flock "$results/conda" micromamba create --quiet --yes --prefix "$(realpath -m "${CARGO_TARGET_DIR:-target}/$1")" \
        --channel conda-forge "${@:2}"
}

# need_from_conda PROGRAM PACKAGE: puts the program of that package into PATH, before any other version.
need_from_conda() {
    local bin
    bin="$(realpath -m "${CARGO_TARGET_DIR:-target}/$1/bin")"
    PATH="$bin:$PATH"
    [ -x "$bin/$1" ] || from_conda "$1" "$2" || not_run "micromamba, to install $2"
}

# Takes PROGRAM:PACKAGE, and installs the packages of the programs that are missing.
install() {
    local pair packages=()
    for pair in "$@"; do command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}"); done
    [ ${#packages[@]} = 0 ] || install_packages "${packages[@]}"
}

install_packages() {
    { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; } || not_run "the packages $*"
    # Steps that run at the same time take turns.
    flock "$results/apt" sh -c 'apt-get update -qq && apt-get install -y -qq --no-install-recommends "$@"' sh "$@" >/dev/null
}

install_python() { python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv; }

# The programs of the tests that `cargo test` ignores.
install_for_ignored_tests() {
    need_root
    install mkfs.ext4:e2fsprogs xfs_io:xfsprogs strace:strace ip:iproute2 curl:curl git:git \
        "${CHROMEDRIVER:-chromedriver}:chromium-driver"
}

# Runs a step. Its result goes into the summary.
run_step() {
    local start=$SECONDS code result
    echo "=== $1"
    # Not with `||`, which would turn off `set -e` inside of the step.
    set +e
    (set -e; "$1")
    code=$?
    set -e

    case $code in 0) result=passed ;; "$NOT_RUN") result="NOT RUN" ;; *) result=FAILED ;; esac
    printf '%-22s %4d s  %s\n' "$1" $((SECONDS - start)) "$result" | tee --append "$results/summary"
}

# Whether a step has ended with this result.
has_result() { grep --quiet "$1\$" "$results/summary"; }

print_summary() {
    echo "=== summary"
    cat "$results/summary"
    printf '%-22s %4d s\n' total "$SECONDS"
    rm -r "$results"
}
