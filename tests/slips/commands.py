"""A call of each command of `raft`, from which `test_shell.py` derives the slips.

A `$` marks a value that a script may take from a variable. A `%` marks one that may also be empty
or a dash, such as a key, or a file that stands for a pipe. `N` is the file of a running node.
"""

CLUSTER = {
    "kv": """
status --endpoint $ADDRESS
status --config $N
status --context $c
members
member list
member add node1 $127.0.0.1:1 $127.0.0.1:2
member add-learner node1 $127.0.0.1:1 127.0.0.1:2
member can-stop $n2
member demote $n2
member move $n2 127.0.0.1:1 127.0.0.1:2
member promote $n2
member remove $n2 --yes
member replace $n2 n3 127.0.0.1:1 127.0.0.1:2 --yes
join --config N --replace $n2 --yes --wait 0.2
rejoin --config $N --yes --wait 0.2
transfer $node1
snapshot $node1
version
upgrade finalize --yes
backup %b.backup
restore $b.backup --yes
skip $1 --yes
kv set %k %v
kv cas %k $v %w
kv get %k
kv count
kv scan %k
kv delete %k
kv export --prefix %k %k.jsonl
kv import %k.jsonl
write $'["set","k",1]'
read $'["get","k"]'
""",
    "sqlite": """
sql run $"SELECT ?" --number %1
sql dump %d.sql
sql load $d.sql --yes
""",
    "tests.slips.shop:Shop": """
lock %l -- $true
coordination drop $q $1
coordination failed %q
coordination leases
coordination locks
coordination purge $q --yes
coordination queues
coordination retry $q $1
coordination revoke $1
coordination timers
data tables
data set $orders %k $'{"amount":1}'
data get $orders %k
data scan $orders --prefix %k
data export $orders %o.jsonl
data import $orders %o.jsonl
data delete $orders %k
timers list
timers cancel $t
timers release
timers resume $t
""",
}

LOCAL = """
init %cluster --machine $kv --host $127.0.0.1
certs init %pki $a --cluster $c
certs issue $pki $writer/b --host $b.example
certs renew $pki
certs rollover $pki
certs show $pki/tls/authority.pem
certs token $writer/t $t.token
keys new $k.keys
keys rewrite --config $absent.toml
context set %c --endpoint $127.0.0.1:1
context list
context use $c
context delete $c
release describe $tests.slips.shop:Shop --worker $tests.slips.shop:worker
release check $absent.json $tests.slips.shop:Shop
convert --machine $tests.slips.shop:Shop $absent
recover $absent --dry-run
log show $absent
log stat $absent
log verify $absent
replay $absent
check $absent.jsonl
completion $bash
"""

ENDLESS = """
dev $tests.slips.shop:Shop
worker $tests.slips.shop:worker
watch $k --timeout 0.2
demo --nodes $3
chaos --minutes $1
bench $W1
"""
"""Commands that go on for long, so that only their slips are run."""
