# What .ci/release and .ci/publish know about the published crates. They source it in the root of the repository.
# shellcheck shell=bash

# shellcheck disable=SC2034
packages=(corduroy{,-client,-contract,-kafka,-log,-proto,-runtime,-tls,-webhooks,-workflows})

# A filter for Markdown of the root folder that is shown elsewhere. Its relative links and pictures lead to $TAG at $REPOSITORY_URL.
with_absolute_links() {
    [ -n "${REPOSITORY_URL:-}" ] || { cat; return; }
    sed --regexp-extended \
        -e "s,(!\[[^]]*\]\(|src(set)?=\")([^):\"]+[)\"]),\1$REPOSITORY_URL/raw/$TAG/\3,g" \
        -e "s,\]\(([^):#][^):]*)\),]($REPOSITORY_URL/blob/$TAG/\1),g"
}

# The page of a crate shows the README, and links to the repository. Only the workflow knows its address, so this edits the checkout.
name_repository() {
    local readme
    [ -n "${REPOSITORY_URL:-}" ] || return 0
    readme="$(with_absolute_links <README.md)"
    echo "$readme" >README.md

    git grep -z --files-with-matches '^readme.workspace' '*/Cargo.toml' |
        xargs --null sed --in-place -e '/^repository =/d' -e "/^readme.workspace/a repository = \"$REPOSITORY_URL\""
}
