# Shared by the checks that build images. They source it in the root of the repository.

source .ci/loopback.sh

# Names and labels everything: other clusters on this engine are left alone.
name="corduroy-check-$$"
dir="$(mktemp -d)"
base="$(awk '/^FROM debian:/ {print $2}' deploy/Dockerfile)"
made_base=

# Repeats a command until it succeeds, for `wait_seconds`.
wait_seconds=60
eventually() {
    local end=$((SECONDS + wait_seconds))
    until "$@" >"$dir/attempt" 2>&1; do
        [ $SECONDS -lt $end ] || { cat "$dir/attempt"; echo "failed for $wait_seconds s: $*"; return 1; } >&2
        sleep 0.5
    done
}

# expect DESCRIPTION ACTUAL EXPECTED
expect() {
    [ "$2" = "$3" ] || { echo "$1: $2, expected $3" >&2; return 1; }
    echo "$1: $2"
}

has_image() { docker image inspect "$1" >/dev/null 2>&1 || docker pull --quiet "$1" 2>/dev/null; }

# make_debian RELEASE IMAGE [PACKAGES]: an image from Debian's packages, for a machine that cannot pull any.
make_debian() {
    command -v mmdebstrap >/dev/null || { apt-get update -qq && apt-get install -y -qq mmdebstrap; } >/dev/null
    mmdebstrap --quiet --variant=apt ${3:+"--include=$3"} --dpkgopt=path-exclude=/usr/share/{doc,locale}/'*' "$1" "$dir/$1.tar"
    docker import "$dir/$1.tar" "$2" >/dev/null
}

# Debian under its usual name.
make_base() {
    has_image "$base" && return
    made_base=1
    make_debian "$(sed 's/.*:\(.*\)-slim/\1/' <<<"$base")" "$base"
}

# build_image PROGRAM [OPTION...]: the image of deploy/Dockerfile with a built program, as $name:node.
build_image() {
    make_base
    mkdir "$dir/context"
    strip -o "$dir/context/corduroy" "$1"
    docker build --quiet --file deploy/Dockerfile --target built --tag "$name:node" "${@:2}" "$dir/context"
}

# Gives $name:node another id, as a new build of the program does.
change_image() {
    docker tag "$name:node" "$name:former"
    docker build --quiet --tag "$name:node" - <<<"FROM $name:former
ENV CORDUROY_CHECK_BUILD=next"
}

remove_images() {
    docker images --format '{{.Repository}}:{{.Tag}}' "$name" | xargs --no-run-if-empty docker rmi
    [ -z "$made_base" ] || docker rmi "$base"
}

# compose_in FOLDER ARGUMENT...: with the image $name:node, and any free ports.
compose_in() {
    CORDUROY_IMAGE="$name:node" CORDUROY_PORT_1=0 CORDUROY_PORT_2=0 CORDUROY_PORT_3=0 \
        docker compose --progress quiet --file "$1/compose.yaml" --project-name "$name" "${@:2}"
}

# Notes the HTTP ports that the running containers publish. A container gets another one at each start.
find_ports() {
    docker ps --filter "label=com.docker.compose.project=$name" --format '{{.Ports}}' |
        sed --quiet 's/.*127.0.0.1:\([0-9]*\)->8000.*/\1/p' >"$dir/ports.new"
    mv "$dir/ports.new" "$dir/ports"
}

# call_published PATH OPTION...: curl, at any of these ports.
call_published() { curl "${@:2}" "https://localhost:$(shuf --head-count 1 "$dir/ports")/$1"; }

# Runs the steps in the arguments, and checks the books after each.
run_under_checkouts() {
    local step start
    for step in "$@"; do
        start=$SECONDS
        start_checkouts
        "$step"
        stop_checkouts
        echo "--- $step: passed in $((SECONDS - start)) s"
    done
}
