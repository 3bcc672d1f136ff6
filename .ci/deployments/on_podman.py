"""The image, with podman in place of Docker."""

from machines import Machine, Network, require
from manual import NEWEST_BACKUP, RELEASED, VERSION, fail_each_step, load, steps

RECOVERY = "containers", "Back up and restore a container"


def run(network: Network) -> None:
    machine = Machine(network, "podman", "10.0.0.1", user="root")
    machine.run(f"/share/images {RELEASED} {VERSION}")

    def never_empty() -> None:
        require("is absent" not in machine.attempt("quorate get greeting").stderr, "the cluster is empty")

    machine.paste(steps("containers", "Containers", "--detach", "greeting"))
    require("chmod" not in machine.run("docker logs quorate 2>&1"), "the data is open to all accounts")
    with load(machine):
        fail_each_step(machine, steps(*RECOVERY, "mktemp"), never_empty)
    machine.run("quorate set greeting later")
    for phrase in "--dry-run", "--in-place <", "docker start", "quorate wait":
        fail_each_step(machine, NEWEST_BACKUP + steps(*RECOVERY, phrase), never_empty)
    require(machine.run("quorate get greeting --timeout 60s") == "hello", "this is not the backup")
    machine.paste(steps("containers", "Containers", "bench-harness"))

    def count(version: str, volumes: str = "") -> str:
        """Starts a new container with a settings file, and increments a key."""
        mounts = f"--volume /data:/data --volume /settings:/settings {volumes}"
        return machine.run(f"""docker run -d --rm --name own {mounts} quorate:{version} --config /settings >&2
            docker exec own quorate increment count --timeout 60s; docker logs own &>log; docker rm -f own >&2""")

    machine.run("""install -d -o 65532 /data; echo 'data = "/data"' >/settings""")
    require([count(VERSION), count(VERSION)] == ["1", "2"], "the image overrides the settings file")
    kept = [count(version, "--volume old:/var/lib/quorate") for version in (RELEASED, VERSION)]
    require(kept == ["1", "2"] and machine.works("grep 'has no effect' log"), "the upgrade has left the data behind")
