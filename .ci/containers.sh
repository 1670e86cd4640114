# Shared by the checks that build images. They source it in the root of the repository.

# Names and labels everything: other clusters on this engine are left alone.
name="corduroy-check-$$"
dir="$(mktemp -d)"
base=debian:bookworm-slim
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

# Debian under its usual name: pulled, or else made from its packages.
make_base() {
    has_image "$base" && return
    command -v mmdebstrap >/dev/null || { apt-get update -qq && apt-get install -y -qq mmdebstrap; } >/dev/null
    made_base=1
    mmdebstrap --quiet --variant=minbase bookworm | docker import - "$base" >/dev/null
}

# build_image PROGRAM [OPTION...]: the image of deploy/Dockerfile with a built program, as $name:node.
build_image() {
    make_base
    mkdir "$dir/context"
    strip -o "$dir/context/corduroy" "$1"
    # These tags are for the cleanup: an image without a name would stay.
    docker build --quiet --file deploy/Dockerfile --target system --tag "$name:system" "$dir/context"
    docker build --quiet --file deploy/Dockerfile --target node-with-shell --tag "$name:shell" "$dir/context"
    docker build --quiet --file deploy/Dockerfile --target built --tag "$name:node" "${@:2}" "$dir/context"
}

remove_images() {
    docker images --format '{{.Repository}}:{{.Tag}}' "$name" | xargs --no-run-if-empty docker rmi
    [ -z "$made_base" ] || docker rmi "$base"
}

# compose_in FOLDER ARGUMENT...: with the image $name:node, and any free ports.
compose_in() {
    local command=(docker compose)
    docker compose version >/dev/null 2>&1 || command=(docker-compose)
    CORDUROY_IMAGE="$name:node" CORDUROY_PORT_1=0 CORDUROY_PORT_2=0 CORDUROY_PORT_3=0 \
        "${command[@]}" --file "$1/compose.yaml" --project-name "$name" "${@:2}"
}
