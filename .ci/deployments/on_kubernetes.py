"""The manifests, on three machines: an upgrade of what the last release has deployed, and the life of a new cluster."""

import re
import time

from machines import Machine, Network, eventually, host, require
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

PAGE = "kubernetes"
DIRECTORY = "~/server/packaging/kubernetes"
CRON_JOBS = "quorate-backup", "quorate-backup-node-2", "quorate-backup-node-3"


class Namespace:
    """Makes a new namespace the current one. Its pods must meet the strictest policy."""

    def __init__(self, desk: Machine, name: str) -> None:
        self.desk, self.servers = desk, [f"quorate-{index}.quorate-nodes.{name}.svc:7401" for index in range(3)]
        desk.run(f"""kubectl create namespace {name}; kubectl config set-context --current --namespace {name}
            kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted""")
        desk.profile = f"""cd {DIRECTORY}; export QUORATE_TLS={DIRECTORY}/tls QUORATE_SERVERS=quorate.{name}.svc:7401
            export QUORATE_TOKEN=$(cat tls/root.token 2>/dev/null)"""

    def pods(self, field: str) -> set[str]:
        return set(self.desk.run(f"kubectl get pod quorate-{{0,1,2}} -o jsonpath='{{.items[*].{field}}}'").split())

    def moves_data(self, script: str, done_before: str | None = None) -> None:
        def check() -> None:
            never_empty_or_open(self.desk, self.servers)
            self.desk.run("kubectl get pod -o name | grep -E 'manage|restore' | xargs -r kubectl delete || true")

        fail_each_step(self.desk, script, check, done_before)


def upgrade_on_one_machine(desk: Machine) -> None:
    desk.run("cp -r /share/old/server ~; kubectl cordon kube2 kube3")
    certify = steps(PAGE, "Install", "certificates init", "certificates issue")
    desk.paste(f"cd {DIRECTORY}; PATH=/share/old/bin:$PATH\n{certify}")
    space = Namespace(desk, "released")
    desk.run("./manage apply .; cp -r /share/new/server ~")
    upgrade = steps(PAGE, "Upgrade").replace("../kubernetes-follow", ".")
    with load(desk):
        # The load has neither a token nor a certificate, so new nodes would not serve it.
        for _ in range(2):
            require_refusal(desk, upgrade, ASKS_FOR_CERTIFICATES)
    desk.run("QUORATE_CLIENTS_HAVE_CERTIFICATES=true ./manage quorate wait --up 3")
    images = desk.run("kubectl get pod quorate-{0,1} -o jsonpath='{..containers[0].image}'").split()
    require(images == [f"quorate:{RELEASED}"] * 2, "the upgrade has gone on")
    desk.run("./manage quorate users add anonymous --admin")
    desk.paste(steps(PAGE, "Install", "add root", "create secret"))
    desk.run("./manage quorate users remove anonymous")
    with load(desk):
        require_refusal(desk, "./manage apply quorate.yaml", "would turn TLS off")
        desk.run("kubectl apply -f quorate.yaml; kubectl delete pod quorate-2")
        eventually("a node without TLS ends", lambda: "trust-network" in desk.attempt("kubectl logs quorate-2").stdout)
        desk.paste(upgrade)
    require(space.pods("spec.containers[0].image") == {f"quorate:{VERSION}"}, "an old node runs")
    require(space.pods("spec.nodeName") == {"kube1"}, "the nodes were to share a machine")
    log = desk.run("kubectl logs -l app.kubernetes.io/name=quorate --tail=-1")
    require(log.count("listens for clients") == 3 and "not encrypted" not in log, f"a node had no TLS:\n{log}")
    desk.run("kubectl delete namespace released --wait=false; kubectl uncordon kube2 kube3; rm -r tls")


def trial_without_tls(desk: Machine) -> None:
    Namespace(desk, "trial")
    require_refusal(desk, "./manage apply quorate.yaml", "--trust-network")
    desk.run("""sed 's/# - --trust-network/- --trust-network/' quorate.yaml >~/trial.yaml; ./manage apply ~/trial.yaml
        QUORATE_TLS= quorate set greeting hello --timeout 60s""")
    # No token could be sent, so a first user would lock everyone out.
    require_refusal(desk, "./manage quorate users add root --admin --out ~/trial.token", "not encrypted")
    desk.run("test ! -e ~/trial.token; ./manage quorate get greeting; kubectl delete namespace trial --wait=false")


def rotate(desk: Machine, space: Namespace) -> None:
    before = space.pods("metadata.uid")
    desk.paste(steps(PAGE, "Rotate certificates"))
    served = f"openssl s_client -connect {space.servers[0]} | openssl x509 | cmp - tls/node-1/certificate.pem"
    eventually("the new certificate is in use", lambda: desk.works(served))
    require(space.pods("metadata.uid") == before, "new certificates have replaced a pod")


def add_users(desk: Machine) -> None:
    """No stranger becomes the first user, no token is lost, and a stale Secret locks nobody out."""
    desk.run("install -D -t ~/stranger tls/authority.pem")
    require_refusal(desk, "quorate --tls ~/stranger users add stranger --admin", NOT_LET_IN)
    require_refusal(desk, "./manage quorate users add early --admin >/dev/null", "/dev/null")
    desk.run("""./manage quorate users add early --admin >~/early.token
        kubectl create secret generic quorate-admin --from-file=token="$HOME/early.token"
        ./manage quorate users remove early --open-cluster""")
    desk.paste(steps(PAGE, "Install", "add root"))
    require_refusal(desk, "./manage quorate status", "is not valid")
    desk.run("kubectl delete secret quorate-admin")
    desk.paste(steps(PAGE, "Install", "create secret", "add spare", "status"))


def await_backups(desk: Machine, *cron_jobs: str) -> None:
    """Waits until a further Job of each has succeeded."""

    def last_success(name: str) -> str:
        return desk.run(f"kubectl get cronjob {name} -o jsonpath='{{.status.lastSuccessfulTime}}'")

    earlier = {name: last_success(name) for name in cron_jobs}
    eventually(f"Jobs of {cron_jobs} succeed", lambda: all(last_success(name) != earlier[name] for name in cron_jobs))


def backups_outlive_the_machine_of_node_1(desk: Machine, machine: Machine) -> None:
    await_backups(desk, *CRON_JOBS)
    # The next Job must land on the machine before Kubernetes notices its death.
    eventually("the end of a minute", lambda: 40 <= time.time() % 60 < 50)
    machine.run("systemctl stop kubelet")
    host(f"ip link set {machine.name} down")
    stranded = f"kubectl get pod -o name --field-selector spec.nodeName={machine.name},status.phase=Pending"
    eventually("a Job lands on the dead machine", lambda: desk.run(stranded))
    eventually("a write without node 1", lambda: desk.works("quorate set machine dead"))
    eventually("the Job gives up its claims", lambda: not desk.run(stranded))
    eventually("the archive has the write", lambda: desk.works("./manage export machine | grep dead"))

    desk.run("kubectl delete pod quorate-0 --force")
    host(f"ip link set {machine.name} up")
    machine.run("/share/kubernetes successor")
    moved = "./manage export --from node-1 machine | grep dead"
    await_backups(desk, CRON_JOBS[0])
    eventually("node 1's archive goes on", lambda: desk.works(moved))
    desk.run(f"kubectl delete node {machine.name}; quorate delete machine; quorate wait")


def replace_the_disk_of_node_1(desk: Machine, space: Namespace) -> None:
    space.moves_data(steps(PAGE, "Replace a dead disk", "delete pvc"))
    await_status(desk, "not admitted")
    admit = steps(PAGE, "Replace a dead disk", "admit", "wait\n")
    eventually("node 1 is admitted", lambda: desk.works(admit))
    await_backups(desk, *CRON_JOBS)


def restore_an_earlier_state(desk: Machine, space: Namespace) -> None:
    """A restore that the nodes would refuse stops none of them."""
    heading, example = "Restore an earlier state", "/backups/node-1/2027-01-02T030000Z"
    entry = desk.run("quorate delete --prefix greeting 2>&1 | grep -oP 'begin at log entry \\K[0-9]+'")
    find = steps(PAGE, heading, "export").replace("'2027-01-02 15:04 UTC'", entry)
    eventually("the archive has the entry", lambda: desk.works(find))
    named = re.findall(r"/backups/node-\d/\S+Z", desk.attempt(find).stderr)[0]
    desk.paste(steps(PAGE, heading, "fetch").replace(example, named))

    pods = space.pods("metadata.uid")
    restore = NEWEST_BACKUP + './manage restore "$backup" --before '
    require_refusal(desk, restore + "'2h ago'", "needs an index")
    require_refusal(desk, restore + str(int(entry) + 10**6), "no node was stopped")
    desk.run("quorate users remove spare")
    require_refusal(desk, restore + entry, "--accept-revoked")
    require(space.pods("metadata.uid") == pods, "a refused restore has stopped a node")
    desk.paste(NEWEST_BACKUP + steps(PAGE, heading, "dry-run").replace("812", f"{entry} --accept-revoked"))
    require(desk.run("quorate get greeting --timeout 60s") == "hello", "this is not the earlier state")
    # Only a warning is left, which does not stop `manage restore`.
    desk.run(f'{restore}{entry} --accept-revoked; rm "$backup"')


def production(desk: Machine, mortal: Machine) -> None:
    space = Namespace(desk, "production")
    # Node 1 must run on a machine that can die, which that of the control plane cannot.
    free = desk.run("""kubectl get pv -o jsonpath='{.items[?(@.status.phase=="Available")].metadata.name}'""").split()
    disk = next(name for name in free if name.startswith(mortal.name))
    desk.run(f"""kubectl create -f - <<<'{{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {{"name": "data-quorate-0"}}, "spec": {{"volumeName": "{disk}",
        "accessModes": ["ReadWriteOnce"], "resources": {{"requests": {{"storage": "20Gi"}}}}}}}}'""")
    # Until the claim is bound, its pod cannot be scheduled, and another one could take the machine.
    desk.run("kubectl wait pvc data-quorate-0 --for jsonpath='{.status.phase}'=Bound --timeout 2m")
    desk.paste(steps(PAGE, "Install", "certificates init", "certificates issue", "apply"))
    add_users(desk)
    desk.run("quorate set greeting hello; seq -f '%g\t'$(printf %01000d 0) 20000 | ./manage quorate import")
    require(len(space.pods("spec.nodeName")) == 3, "nodes share a machine")
    backups_outlive_the_machine_of_node_1(desk, mortal)
    with load(desk):
        rotate(desk, space)
        replace_the_disk_of_node_1(desk, space)
        require("hello" in desk.run("./manage export greeting"), "the archive lacks a key")
        space.moves_data(steps(PAGE, "Back up", "fetch", "check"))
        space.moves_data(steps(PAGE, "Back up", "--history", "check"))
    desk.run("quorate set greeting later")
    with load(desk, may_fail=True):
        space.moves_data(NEWEST_BACKUP + steps(PAGE, "Restore"), done_before="restored here before")
    require(desk.run("quorate get greeting --timeout 60s") == "hello", "this is not the backup")
    restore_an_earlier_state(desk, space)
    desk.run("kubectl delete namespace production --wait=false")


def restore_elsewhere_and_grow(desk: Machine) -> None:
    space = Namespace(desk, "elsewhere")
    desk.paste(steps(PAGE, "Restore into a new namespace"))
    require("start empty" in desk.attempt(steps(PAGE, "Install", "apply")).stderr, "an empty cluster starts")
    desk.paste(NEWEST_BACKUP + steps(PAGE, "Restore"))
    require(len(space.pods("spec.nodeName")) == 3, "nodes share a machine")
    desk.paste("cd\n" + steps("../server/packaging/kubernetes-shards/README", "Shards in Kubernetes"))
    desk.run("kubectl wait job -l app.kubernetes.io/name=quorate-grow --for condition=complete --timeout 10m")
    require(len(desk.run("quorate export --timeout 60s").splitlines()) == 20_002, "keys are missing")
    for file in "redis-face", "exchange":
        accepted = desk.run(f"kubectl create --dry-run=server -o yaml -f {file}.yaml")
        require(f"image: quorate:{VERSION}" in accepted, f"{file}.yaml names another version")


def run(network: Network) -> None:
    machines = [Machine(network, f"kube{number}", f"10.0.0.{number}", user="root") for number in (1, 2, 3)]
    desk = machines[0]
    desk.run(f"/share/images {RELEASED} {VERSION}; /share/kubernetes control")
    for machine in machines:
        machine.run("/share/kubernetes node")
    eventually("three machines", lambda: desk.works("kubectl wait node kube{1,2,3} --for condition=Ready"))
    try:
        upgrade_on_one_machine(desk)
        trial_without_tls(desk)
        production(desk, mortal=machines[2])
        restore_elsewhere_and_grow(desk)
    except AssertionError:
        print(desk.attempt("kubectl get pod,pvc -o wide; kubectl events | tail -n 20").stdout)
        raise
