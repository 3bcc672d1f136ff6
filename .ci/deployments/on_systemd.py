"""The life of a cluster of the package: install, upgrade, secure, grow, repair, restore, take over, return."""

import re

from machines import Machine, Network, eventually, require
from manual import (
    ASKS_FOR_CERTIFICATES,
    NEWEST_BACKUP,
    NOT_LET_IN,
    RELEASED,
    VERSION,
    await_status,
    fail_each_step,
    load,
    never_empty_or_open,
    require_refusal,
    steps,
)

RECOVERY = "backup"
DISASTER = "standby"
DEPLOY = "deploying", "Three machines"
CHANGE = "changing-a-cluster"
DATA = "/var/lib/quorate/main"


def own(script: str, node: Machine) -> str:
    """Gives a script the node's own number and addresses, as the manual says."""
    script = re.sub(r'(?m)^((?:listen.*|http) = ")10\.0\.0\.1', rf"\g<1>{node.address}", script)
    return script.replace("id = 1", f"id = {node.name[-1]}").replace("node-1/", f"node-{node.name[-1]}/")


def for_newcomer(script: str, node: Machine) -> str:
    """Like `own`, for the steps that the manual shows for node 4 on 10.0.0.4."""
    return re.sub(r"(node[ -]|id = |10\.0\.0\.)4", rf"\g<1>{node.name[-1]}", script)


def mount_new_disk(node: Machine) -> None:
    node.run(f"sudo mkdir -p {DATA} /disk/lost+found; sudo mount --bind /disk {DATA}")


class Site:
    def __init__(self, network: Network) -> None:
        self.desk = Machine(network, "desk", "10.0.0.100")
        self.nodes = [Machine(network, f"node{number}", f"10.0.0.{number}") for number in (1, 2, 3)]
        self.standby = Machine(network, "node4", "10.1.0.1")
        self.newcomers = [Machine(network, f"new{number}", f"10.0.0.{number}") for number in (4, 5)]

    def moves_data(self, machine: Machine, script: str) -> str:
        servers = [f"{node.address}:7401" for node in [*self.nodes, self.standby]]
        return fail_each_step(machine, script, lambda: never_empty_or_open(self.desk, servers))

    def install(self) -> None:
        for machine in self.desk, *self.nodes, self.standby:
            machine.run("cp /share/*/*.deb .")
            version = RELEASED if machine in self.nodes else VERSION
            machine.paste(steps(*DEPLOY, "apt install").replace(VERSION, version))
        self.desk.paste(steps(*DEPLOY, "certificates init", "certificates issue", "scp -r"))
        for node in self.nodes:
            node.paste(own(steps(*DEPLOY, "sudo install", "id = 1", "systemctl"), node))
        self.desk.paste(steps(*DEPLOY, "export", "greeting", "status"))
        self.desk.profile = "export QUORATE_TLS=~/ca QUORATE_SERVERS=10.0.0.1:7401,10.0.0.2:7401,10.0.0.3:7401"

    def upgrade(self) -> None:
        for machine in self.nodes:
            machine.paste(steps("upgrading", "Restart and upgrade", "apt install"))
        restart = steps("upgrading", "Restart and upgrade", "--may-stop", "grep release")
        require_refusal(self.desk, restart, ASKS_FOR_CERTIFICATES)
        self.desk.paste(f"export QUORATE_CLIENTS_HAVE_CERTIFICATES=true\n{restart}")
        for node in self.nodes:
            node.paste(steps("upgrading", "Restart and upgrade", "try-restart"))
            require(VERSION in node.run("sudo /proc/$(pidof quorate-server)/exe --version"), "an old node runs")
            log = node.run("sudo journalctl -u quorate@main")
            require("listens for clients" in log and "not encrypted" not in log, f"a node had no TLS:\n{log}")

    def add_users(self) -> None:
        self.desk.run("install -D -t stranger ca/authority.pem")
        for command in "get greeting", "users add stranger --admin":
            require_refusal(self.desk, f"quorate --tls stranger {command}", NOT_LET_IN)
        self.desk.paste(steps("security", "Users"))
        require_refusal(self.desk, "quorate get greeting", "token")
        self.desk.profile += " QUORATE_TOKEN=$(cat ~/root.token)"
        # From here on, a token must be enough: an operator with a CA of their own has no client certificate.
        self.desk.run("rm ca/certificate.pem ca/key.pem")

    def start_proxy(self) -> None:
        page, application = ("redis-proxy", "Running the Redis proxy"), self.nodes[0]
        self.desk.paste(steps(*page, "users add"))
        self.desk.run(f"scp shop.token ca/authority.pem {application.address}:")
        application.run(f"install -D -t tls authority.pem; ({steps(*page, '--servers')}) >proxy.log 2>&1 &")
        eventually("the proxy listens", lambda: application.works("grep listening proxy.log"))
        require(application.run(steps(*page, "redis-cli")).split() == ["OK", "hello"], "the proxy serves no key")
        application.run("pkill -f 'quorate [r]edis'")

    def update_settings(self, members: dict[int, Machine]) -> None:
        quorum = re.findall(
            r"writes need (\d+) of", self.desk.paste(steps(CHANGE, "Update the settings files", "members"))
        )
        replicas = ", ".join(f'"{number}={node.address}:7501"' for number, node in members.items())
        for node in members.values():
            node.run(f"""sudo sed -Ei '/^(join|quorum|replica) =/d' /etc/quorate/main.toml
                printf '%s\\n' 'quorum = {quorum[0]}' 'replica = [{replicas}]' | sudo tee -a /etc/quorate/main.toml""")

    def grow(self) -> None:
        for node in self.newcomers:
            self.desk.paste(for_newcomer(steps("deploying", "Prepare a machine"), node))
            node.paste(for_newcomer(steps(CHANGE, "Add and remove nodes", "join", "enable"), node))
        self.desk.paste(steps(CHANGE, "Add and remove nodes", "members add"))
        self.update_settings(dict(enumerate([*self.nodes, *self.newcomers], 1)))
        await_status(self.desk, "all 5 nodes are up")

    def shrink(self) -> None:
        for node in self.newcomers:
            self.desk.run(f"quorate members remove {node.name[-1]}")
            node.run(f"sudo systemctl disable --now quorate@main; sudo rm -r {DATA} /etc/quorate/*")
        self.update_settings(dict(enumerate(self.nodes, 1)))
        require(self.desk.run("quorate quorum") == "2", "the quorum of five nodes has stayed")

    def lose_machine(self) -> None:
        page, new = ("recovery", "Replace a dead machine"), self.newcomers[0]
        self.nodes[2].run("sudo ip link set eth0 down")
        self.desk.paste(re.sub(r"(node[ -])4", r"\g<1>3", steps("deploying", "Prepare a machine")))
        new.paste(steps(*page, "join", "enable"))
        # The others count the silent machine as connected for 20 s.
        eventually("node 3 is replaced", lambda: self.desk.works(steps(*page, "members replace")))
        new.paste(steps(RECOVERY, "Back up by schedule", "FOLLOW", "enable"))
        self.desk.profile += " QUORATE_SERVERS=10.0.0.1:7401,10.0.0.2:7401,10.0.0.4:7401"
        self.update_settings(dict(enumerate([*self.nodes[:2], new], 1)))
        eventually("the cluster is well", lambda: self.desk.attempt(steps(*page, "status")).stdout.startswith("well"))

    def lose_disk(self) -> None:
        page = "recovery", "Replace a dead disk"
        self.nodes[2].run(f"{steps(*page, 'stop')}sudo rm -r {DATA}")
        mount_new_disk(self.nodes[2])
        self.nodes[2].run(steps(*page, "start quorate@main"))
        await_status(self.desk, "not admitted")
        eventually("node 3 is admitted", lambda: self.desk.works(steps(*page, "admit", "wait")))
        self.nodes[2].run("sudo pkill -HUP quorate-server")
        eventually("a restart", lambda: self.nodes[2].run("systemctl show -P NRestarts quorate@main") == "1")
        self.desk.run("quorate wait")

    def back_up(self) -> None:
        self.moves_data(self.desk, steps(RECOVERY, "Back up"))
        node = self.nodes[1]
        node.run(f"sudo sed -i 's|{DATA}|/srv/data|' /etc/quorate/main.toml; sudo mkdir /srv/data")
        node.run(steps(RECOVERY, "Back up by schedule", "FOLLOW"))
        require(not node.works(steps(RECOVERY, "Back up by schedule", "enable")), "the unit starts without a backup")
        require(not node.works("systemctl is-active quorate-backup@main"), "the unit is active without a backup")
        node.run(f"sudo mount --bind {DATA} /srv/data")
        eventually("the unit tries again", lambda: node.works("systemctl is-active quorate-backup@main"))
        node.run(steps(RECOVERY, "Back up by schedule", "--max-lag"))
        node.run("sudo quorate-server backup /var/lib/quorate-backups/main - | quorate-server check -")
        node.run(f"sudo sed -i 's|/srv/data|{DATA}|' /etc/quorate/main.toml; sudo umount /srv/data")

    def undo(self) -> None:
        desk = self.desk
        desk.run("""for key in $(seq 500); do
            echo "SET job/$key $key EX 9999"; echo "HSET job/hash$key field $key"; done >fill""")
        # The proxy is killed at the end of the input, and logs in the background.
        flush = "(printf 'SELECT 1\\nFLUSHDB\\n'; sleep 5) | /share/load --send"
        for database, mistake, keys in [
            (0, "quorate delete --prefix job/", "job/"),
            (1, flush, "--database 1"),
        ]:
            send = f"cat <(echo SELECT {database}) - | /share/load --send"
            before = desk.run(f"cat fill | {send}; quorate export {keys}").splitlines()
            entry = desk.run(f"{mistake} 2>&1 | grep -oP 'begin at log entry \\K[0-9]+'")
            desk.run(f"echo SET job/1 newer | {send}")
            expected = desk.run(f"quorate export {keys}").splitlines() + before[1:]
            undo = steps("undo", "Without an archive", "--history", "--before", "import")
            self.moves_data(desk, undo.replace("job/", keys).replace("812", entry))
            after = desk.run(f"quorate export {keys}").splitlines()
            require(len(after) == 1000 and after == expected, "the keys differ after the undo")

    def restore(self) -> None:
        shell = NEWEST_BACKUP + steps(RECOVERY, "Restore", "on_all()")
        for phrase in "check", "install -d", "--dry-run", "main.toml\n", "enable", "wait":
            self.moves_data(self.desk, shell + steps(RECOVERY, "Restore", phrase))
        require(self.desk.run("quorate get greeting; quorate export job/") == "hello", "this is not the backup")
        self.nodes[2].run(f"sudo quorate-server check {DATA}/old-1")

    def take_over(self) -> None:
        desk, standby = self.desk, self.standby
        desk.run("quorate-server certificates issue ca --node 4 --out node-4; scp -r node-4 ca root.token 10.1.0.1:")
        standby.profile = desk.profile + " QUORATE_SERVERS=10.1.0.1:7401"
        mount_new_disk(standby)
        standby.paste(own(steps(*DEPLOY, "sudo install"), standby))
        standby.paste(steps(DISASTER, "Set up a standby"))
        watch = steps(DISASTER, "Monitor the standby's lag")
        eventually("the standby has caught up", lambda: standby.works(watch))
        token = "quorate lock job -- printenv QUORATE_FENCING_TOKEN"
        with load(desk):
            takeover = steps(DISASTER, "Take over")
            require(not standby.works(takeover.replace("--confirm quorate", "--confirm other")), "any name counts")
            require(not standby.works("systemctl is-active quorate@main"), "a refused takeover starts a node")
            self.moves_data(standby, takeover)
            require(int(standby.run(token)) > int(desk.run(token)), "the fencing token has gone back")
            for side in desk, standby:
                await_status(side, "split brain: both")
        for node in self.nodes:
            node.paste(steps(DISASTER, "Keep the old cluster out"))
        await_status(standby, "well")

    def go_back(self) -> None:
        require(not self.nodes[2].works(steps(DISASTER, "Return", "main-old")), "a mount point was moved")
        require(not self.nodes[2].works(steps(DISASTER, "Return", "enable --now")), "old data has started")
        self.nodes[2].run(f"sudo umount {DATA}")
        for node in self.nodes:
            for phrase in "main-old", "id = 1", "enable --now":
                self.moves_data(node, own(steps(DISASTER, "Return", phrase), node))
        for phrase in "add 1=", "remove 4", "add 4=":
            self.moves_data(self.desk, steps(DISASTER, "Return", "export", phrase))
        await_status(self.desk, "all 4 nodes are up")
        require(self.desk.run("quorate quorum") == "2", "the quorum of the takeover has stayed")


def run(network: Network) -> None:
    site = Site(network)
    site.install()
    with load(site.desk):
        site.upgrade()
    site.add_users()
    site.start_proxy()
    with load(site.desk):
        site.grow()
        site.lose_disk()
        site.shrink()
        site.back_up()
        site.undo()
    with load(site.desk, may_fail=True):
        site.restore()
    site.take_over()
    with load(site.standby):
        site.go_back()
    site.lose_machine()
