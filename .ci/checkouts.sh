# Customers who check out orders of the demo shop while a deployment is broken or updated, and an audit of the books afterwards.
# It needs curl and jq. The script that sources it provides:
#
#   call_shop PATH OPTION...   curl with these options, at any node
#   eventually COMMAND...      repeats a command until it succeeds
#   $dir                       a folder with authority.pem, and a token of an administrator in the file `token`
# shellcheck shell=bash disable=SC2154

# Of each of the 32 users and items.
credit=1000000
stock=100000
customers=()

request() {
    call_shop "$1" --silent --show-error --connect-timeout 2 --max-time 40 --cacert "$dir/authority.pem" \
        --oauth2-bearer "$(<"$dir/token")" "${@:2}"
}

# Prints the final status of a request. The path is also its idempotency key, so it is repeated while its outcome is unknown.
post() {
    local status end=$((SECONDS + 180))
    until status="$(request "$1" --request POST --header "Idempotency-Key: ${1//\//-}" --output /dev/null --write-out '%{http_code}' \
        2>/dev/null)" && [[ $status != 5* && $status != 429 ]]; do
        [ $SECONDS -lt $end ] || break
        sleep 0.1
    done
    echo "$status"
}

# Only three pieces of item 0 are left, so some checkouts must give the money back.
stock_shop() {
    local path status
    for path in "payment/batch_init/32/$credit" "stock/batch_init/32/$stock/5" orders/batch_init/100000/32/32/5 \
        "stock/subtract/0/$((stock - 3))"; do
        status="$(post "$path")"
        [ "$status" = 200 ] || { echo "$path: status $status" >&2; return 1; }
    done
    : >"$dir/answers"
}

# One of four customers. Writes a line "ORDER STATUS MILLISECONDS" for each checkout.
check_out_until_stop() {
    local order="$1" start status
    set +x
    while [ -d "$dir" ] && [ ! -e "$dir/stop" ]; do
        start="${EPOCHREALTIME//[.,]/}"
        status="$(post "orders/checkout/$order")"
        echo "$order $status $(((${EPOCHREALTIME//[.,]/} - start) / 1000))" >>"$dir/answers"
        order=$((order + 4))
        sleep 0.1
    done
}

# The orders whose status matches a pattern, in ascending order.
answered() { awk -v status="$1" '$2 ~ status {print $1}' "$dir/answers" | sort --numeric-sort; }
has_sold() { [ "$(answered 200 | wc --lines)" -ge "$1" ]; }
wait_for_sales() { eventually has_sold $(($(answered 200 | wc --lines) + 20)); }

start_checkouts() {
    local customer last
    last="$(answered . | tail --lines 1)"
    earlier_answers="$(wc --lines <"$dir/answers")"
    rm --force "$dir/stop"
    for customer in 1 2 3 4; do
        check_out_until_stop $((${last:--1} + customer)) &
        customers+=($!)
    done
    wait_for_sales
}

# Fails unless sales go on, every checkout got a final answer, and the books balance.
stop_checkouts() {
    wait_for_sales
    touch "$dir/stop"
    wait "${customers[@]}"
    customers=()

    if grep --invert-match --extended-regexp '^[0-9]+ (200|409) ' "$dir/answers" >&2; then
        echo "these checkouts were neither paid nor refused" >&2
        return 1
    fi
    eventually has_balanced_books
    awk -v earlier="$earlier_answers" 'NR > earlier { count[$2]++; if ($3 > longest) longest = $3 }
        END { printf "%d sold, %d refused, the longest took %d ms; the books balance\n", count[200], count[409], longest }' "$dir/answers"
}

# Exactly the acknowledged orders are paid, and each user and item lacks exactly what these orders took.
has_balanced_books() {
    request "orders/find/[0-$(answered . | tail --lines 1)]" --fail --fail-early | jq --slurp 'map(select(.paid))' >"$dir/paid" &&
        diff <(answered 200) <(jq --raw-output '.[].order_id' "$dir/paid") &&
        diff <(request 'payment/find_user/[0-31]' --fail --fail-early | jq .credit) \
            <(jq "range(32) as \$id | $credit - ([.[] | select(.user_id | tonumber == \$id).total_cost] | add // 0)" "$dir/paid") &&
        diff <(request 'stock/find/[0-31]' --fail --fail-early | jq .stock) \
            <(jq "range(32) as \$id | (if \$id == 0 then 3 else $stock end)
                - ([.[].items[] | select(.[0] | tonumber == \$id)[1]] | add // 0)" "$dir/paid")
}
