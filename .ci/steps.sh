# Shared by .ci/run and .ci/nightly. A step is a function. It passes, fails, or says what this machine lacks to run it.

results="$(mktemp -d)"
touch "$results/summary"

# Ends a step that cannot run on this machine.
NOT_RUN=77
not_run() {
    echo "NOT RUN: it needs $1"
    exit "$NOT_RUN"
}

need_root() { [ "$(id -u)" = 0 ] || not_run root; }
need_docker() { docker version >/dev/null 2>&1 || not_run "a running Docker engine"; }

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

# Runs the parts of a step at the same time. The result is the worst of theirs.
run_parts() {
    local part ended code=0 parts=()
    [[ $1 = *+* ]] || { "$1"; return; }
    for part in ${1//+/ }; do "$part" & parts+=($!); done
    for part in "${parts[@]}"; do
        ended=0
        wait "$part" || ended=$?
        case $ended in 0) ;; "$NOT_RUN") [ $code = 1 ] || code=$NOT_RUN ;; *) code=1 ;; esac
    done
    return "$code"
}

# Runs a step. Its result goes into the summary, and into the variable `result`.
run_step() {
    local start=$SECONDS code
    echo "=== $1"
    # Not with `||`, which would turn off `set -e` inside of the step.
    set +e
    (set -e; run_parts "$1")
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
