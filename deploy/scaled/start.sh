# Starts a node. All containers of a service have the same settings and volumes, so its address and its directory come from
# the name of the container, such as shop-order-2. Only Docker's DNS knows that name.
set -eu
name="$(nslookup "$(hostname -i)" | sed -n 's/.*name = \([^.]*\).*/\1/p')"
export CORDUROY_DATA="/var/lib/corduroy/${name:?DNS has no name for this container}"

# The first container of `order` founds the cluster. The others join through any container that is a member.
case "$name" in
    *[-_]order[-_]1) exec corduroy node --id 1 --peers "1=$name:7100" ;;
esac
founder="$(echo "$name" | sed -E 's/[a-z]+([-_])[0-9]+$/order\11/')"
exec corduroy node --address "$name:7100" --join "$founder:7100,order:7100,payment:7100,stock:7100"
