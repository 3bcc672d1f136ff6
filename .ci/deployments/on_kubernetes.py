"""The manifests, on three machines: an upgrade of what the last release has deployed, and the life of a new cluster."""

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

PAGE = "kubernetes"
DIRECTORY = "~/server/packaging/kubernetes"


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


def production(desk: Machine) -> None:
    space = Namespace(desk, "production")
    desk.paste(steps(PAGE, "Install", "certificates init", "certificates issue", "apply"))
    add_users(desk)
    desk.run("quorate set greeting hello; seq -f '%g\t'$(printf %01000d 0) 20000 | ./manage quorate import")
    require(len(space.pods("spec.nodeName")) == 3, "nodes share a machine")
    with load(desk):
        rotate(desk, space)
        space.moves_data(steps(PAGE, "Replace a dead disk", "delete job", "delete pvc"))
        await_status(desk, "not admitted")
        admit = steps(PAGE, "Replace a dead disk", "admit", "wait\n")
        eventually("node 3 is admitted", lambda: desk.works(admit))
        last_success = "kubectl get cronjob quorate-backup -o jsonpath='{.status.lastSuccessfulTime}'"
        earlier = desk.run(last_success)
        eventually("a Job succeeds", lambda: desk.run(last_success) != earlier)
        require("hello" in desk.run("./manage export greeting"), "the archive lacks a key")
        space.moves_data(steps(PAGE, "Back up", "fetch", "check"))
        space.moves_data(steps(PAGE, "Back up", "--history", "check"))
    desk.run("quorate set greeting later")
    with load(desk, may_fail=True):
        space.moves_data(NEWEST_BACKUP + steps(PAGE, "Restore"), done_before="restored here before")
    require(desk.run("quorate get greeting --timeout 60s") == "hello", "this is not the backup")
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
        production(desk)
        restore_elsewhere_and_grow(desk)
    except AssertionError:
        print(desk.attempt("kubectl get pod,pvc -o wide; kubectl events | tail -n 20").stdout)
        raise
