# Runs the manual's blocks of commands against real nodes. A script sources this with the directory of the programs in $1.
#
# Each machine is a directory and a loopback address, and functions stand in for ssh, sudo and systemd. Machine 4 is
# the standby, and the addresses 5 to 7 are those of Redis, etcd and the proxy. Output is shown only after a failure, unless it
# goes to descriptor 3.
# shellcheck shell=bash disable=SC2317,SC2329 # The manual's commands call the functions.
set -euo pipefail
unset "${!QUORATE_@}"
PATH=$(cd "${1:?name the directory with quorate-server and quorate}" && pwd):$PATH
docs=$(cd "$(dirname "${BASH_SOURCE[0]}")/../docs" && pwd)
net=127.$((RANDOM % 254 + 1)).$((RANDOM % 254 + 1))
processes=() # of the running nodes, by machine
scratch=$(mktemp -d)
finish() {
    [ $? = 0 ] || tail -n 30 ./*/log output >&4 || true
    jobs -p | xargs -r kill -9 || true
    wait
    rm -rf "$scratch"
}
trap finish EXIT
cd "$scratch"
exec 3>&1 4>&2 >output 2>&1 </dev/null
export no_proxy='*'

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        [ $SECONDS -lt $deadline ] || fail "this never succeeded: $*"
        sleep 0.05
    done
}

# Fails once the number in the file `countdown` is used up, and then removes the file. Subshells would lose a variable.
maybe_fail() {
    [ -e countdown ] || return 0
    local left
    left=$(<countdown)
    if [ "$left" = 0 ]; then rm countdown && return 1; fi
    echo $((left - 1)) >countdown
}

ssh() {
    maybe_fail && machine=${1##*.} "${@:2}"
}

sudo() {
    [ "$1" != -n ] || { [ ! -e "$machine/asks-for-password" ] && shift; } || return
    [ "$1" != -u ] || shift 2
    [ "$1 ${2-}" != "install -d" ] || set -- install -d -m 700 "${@: -1}" # There is no account `quorate`.
    QUORATE_TLS="" "${@/#\//$scratch/$machine/}" # The real sudo passes no such variable on.
}

systemctl() {
    case $1 in
    start)
        [ -z "${processes[machine]-}" ] || return 0
        env -u QUORATE_TLS quorate-server --config "$machine/etc/quorate/main.toml" --busy-poll-us 0 \
            >>"$machine/log" 2>&1 &
        processes[machine]=$!
        ;;
    stop)
        [ -n "${processes[machine]-}" ] || return 0
        kill "${processes[machine]}" && wait "${processes[machine]}" && unset 'processes[machine]'
        ;;
    enable) touch "$machine/enabled" && systemctl start ;;
    disable) rm -f "$machine/enabled" && systemctl stop ;;
    is-enabled) [ -e "$machine/enabled" ] ;;
    *) fail "nothing stands in for 'systemctl $1'" ;;
    esac
}

# The default of 2 s is too short for programs that are not optimised, on a busy machine.
quorate() {
    [[ $* == *--timeout* ]] || set -- --timeout 60s "$@"
    maybe_fail && command quorate "$@"
}

quorate-server() {
    maybe_fail && command quorate-server "$@"
}

# read_blocks PAGE HEADING [WORDS]: fills the array `blocks` with those below the heading that contain the words.
# A block of settings becomes the command that writes them, with the number and the addresses of $machine. A Python
# script becomes the command that saves it.
read_blocks() {
    local line language="" indent block heading="" script=""
    blocks=()
    while IFS= read -r line; do
        if [ -z "$language" ]; then
            [[ $line != '#'* ]] || heading=${line#* }
            [[ ! $line =~ script\ as\ \`([^\`]+) ]] || script=${BASH_REMATCH[1]}
            [[ ! $line =~ ^(\ *)\`\`\`(.+) ]] || indent=${BASH_REMATCH[1]} language=${BASH_REMATCH[2]} block=""
        elif [ "$line" != "$indent\`\`\`" ]; then
            block+=${line#"$indent"}$'\n'
        else
            [ "$language" != toml ] || block="sudo tee /etc/quorate/main.toml <<'END'"$'\n'"${block}END"
            [ "$language" != python ] || block="cat >$script <<'END'"$'\n'"${block}END"
            [[ $heading != "$2" || $language == text || $block != *"${3-}"* ]] || blocks+=("$block")
            language=""
        fi
    done < <(sed -E "s/^( *id =) 1/\1 $machine/; /^ *(listen|http)/s/10\.0\.0\.1/10.0.0.$machine/
        s/cache:6379/$net.5:6379/g; s/etcd:2379/$net.6:2379/g; s/127\.0\.0\.1:6379/$net.7:6379/g
        s/10\.1\.0\.1/$net.4/g; s/10\.0\.0\./$net./g; s#= \"/#= \"$scratch/$machine/#" "$docs/$1.md")
    [ ${#blocks[@]} -gt 0 ] || fail "$1.md has no commands with '${3-}' below '$2'"
}

# As in a terminal, a command that fails does not end the block.
run_block() {
    echo "$ $1"
    eval "$1" || return
}

# on MACHINE PAGE HEADING [WORDS]: runs these blocks, until one fails.
on() {
    local machine=$1 blocks block
    read_blocks "${@:2}"
    for block in "${blocks[@]}"; do run_block "$block" || return; done
}

# Starts the three nodes of deploying.md, and gives all four machines a certificate.
deploy() {
    local id
    quorate-server certificates init ca
    for id in 1 2 3 4; do
        mkdir -p $id/{etc,var/lib}/quorate
        quorate-server certificates issue ca --node $id --out $id/etc/quorate/tls
    done
    for id in 1 2 3; do
        on $id deploying "Three machines" "id ="
        on $id deploying "Three machines" systemctl
    done
    export QUORATE_TLS=ca QUORATE_SERVERS=$net.1:7401,$net.2:7401,$net.3:7401
}
