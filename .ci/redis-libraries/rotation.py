"""Revokes the token of an open connection whose library already has a new one. It may lose one command.

python rotation.py PORT OLD_TOKEN NEW_TOKEN COMMAND_THAT_REVOKES…
"""

import subprocess
import sys

import redis  # type: ignore[import-not-found]

port, token, new_token, *revoke = sys.argv[1:]
credentials = redis.UsernamePasswordCredentialProvider(password=token)
client = redis.Redis(port=int(port), credential_provider=credentials)
succeeded, failed = client.incr("redis-py"), 0
credentials.password = new_token
with subprocess.Popen(revoke, stdout=subprocess.DEVNULL) as revoking:
    left = 20
    while left > 0:
        left -= revoking.poll() is not None
        try:
            client.incr("redis-py")
            succeeded += 1
        except redis.RedisError:
            failed += 1
assert revoking.returncode == 0 and failed <= 1, f"{failed} commands failed"
assert int(client.get("redis-py")) == succeeded
print("ok")
