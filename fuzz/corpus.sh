#!/usr/bin/env bash
# Converts between the inputs that are committed and the files that libFuzzer works on.
#
#   fuzz/corpus.sh unpack    fuzz/inputs/TARGET.txt, one input per line in base64 ─▶ fuzz/corpus/TARGET/
#   fuzz/corpus.sh pack      the other way
set -euo pipefail
cd "$(dirname "$0")"
for source in fuzz_targets/*.rs; do
    target="$(basename "$source" .rs)"
    case "${1:-}" in
    unpack)
        mkdir -p "corpus/$target"
        number=0
        while read -r input; do
            number=$((number + 1))
            base64 -d <<<"$input" >"corpus/$target/line-$number"
        done <"inputs/$target.txt"
        ;;
    pack)
        [ -d "corpus/$target" ] || { echo "there is no corpus/$target: unpack first" >&2 && exit 1; }
        for file in "corpus/$target"/*; do
            base64 <"$file" | tr -d '\n' && echo
        done | LC_ALL=C sort -u >"inputs/$target.txt"
        ;;
    *) echo "usage: $0 unpack|pack" >&2 && exit 2 ;;
    esac
done
