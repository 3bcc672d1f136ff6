"""The image, with podman in place of Docker."""

from machines import Machine, Network, require
from manual import NEWEST_BACKUP, NOT_LET_IN, RELEASED, VERSION, fail_each_step, load, require_refusal, steps

RECOVERY = "containers", "Back up and restore a container"


def with_tls(machine: Machine) -> None:
    """With TLS, the image needs no other option, and lets in only its own commands and clients with a certificate."""
    machine.run(f"""quorate-server certificates init ca; quorate-server certificates issue ca --node 1 --out /node-1
        chown -R 65532 /node-1; install -D -t stranger ca/authority.pem
        docker run -d --name secure -p 127.0.0.1:7402:7401 -v /node-1:/tls -e QUORATE_TLS=/tls quorate:{VERSION}
        docker exec secure quorate set greeting hello --timeout 60s
        docker exec secure quorate-server backup /var/lib/quorate - >secure.tar
        docker run --rm -i --volumes-from secure quorate:{VERSION} restore - --in-place --tls /tls --dry-run <secure.tar""")
    get = "quorate --servers 127.0.0.1:7402 get greeting"
    require(machine.run(f"{get} --tls ca") == "hello", "a client with a certificate is not served")
    require_refusal(machine, f"{get} --tls stranger", NOT_LET_IN)


def run(network: Network) -> None:
    machine = Machine(network, "podman", "10.0.0.1", user="root")
    machine.run(f"/share/images {RELEASED} {VERSION}")

    def never_empty() -> None:
        require("is absent" not in machine.attempt("quorate get greeting").stderr, "the cluster is empty")

    require_refusal(machine, f"timeout 60 docker run --rm quorate:{VERSION}", "--trust-network")
    machine.paste(steps("containers", "Containers", "--detach", "greeting"))
    require("chmod" not in machine.run("docker logs quorate 2>&1"), "the data is open to all accounts")
    with load(machine):
        fail_each_step(machine, steps(*RECOVERY, "mktemp"), never_empty)
    machine.run("quorate set greeting later")
    for phrase in "--dry-run", "--trust-network <", "docker start", "quorate wait":
        fail_each_step(machine, NEWEST_BACKUP + steps(*RECOVERY, phrase), never_empty)
    require(machine.run("quorate get greeting --timeout 60s") == "hello", "this is not the backup")
    machine.paste(steps("containers", "Containers", "bench-harness"))
    with_tls(machine)

    def count(version: str, volumes: str = "", options: str = "--config /settings") -> str:
        """Starts a new container, and increments a key."""
        mounts = f"--volume /data:/data --volume /settings:/settings {volumes}"
        return machine.run(f"""docker run -d --rm --name own {mounts} quorate:{version} {options} >&2
            docker exec own quorate increment count --timeout 60s; docker logs own &>log; docker rm -f own >&2""")

    machine.run("""install -d -o 65532 /data; printf '%s\\n' 'data = "/data"' 'trust-network = true' >/settings""")
    require([count(VERSION), count(VERSION)] == ["1", "2"], "the image overrides the settings file")
    volume = "--volume old:/var/lib/quorate"
    kept = [count(RELEASED, volume, options=""), count(VERSION, volume)]
    require(kept == ["1", "2"] and machine.works("grep 'has no effect' log"), "the upgrade has left the data behind")
