"""The driver of curl, which has only `bare_increment`. curl repeats the request, always at the same node."""

import itertools
import json
import subprocess
import sys

CURL = "curl -fsS --max-time 2 --retry 50 --retry-delay 1 --retry-max-time 55 --retry-all-errors"

if __name__ == "__main__":
    for request in map(json.loads, sys.stdin):
        answer = {"id": request["id"]}
        if request["op"] == "connect_bare":
            nodes = itertools.cycle(request["endpoints"].split(","))
        else:
            body = {
                "key": {"namespace": request["namespace"], "keyText": request["key"]},
                "increment": {"by": 1},
            }
            words = ["-H", f"Idempotency-Key: {request['idempotency_key']}", "--json", json.dumps(body)]
            url = f"http://{next(nodes)}/holdfast.v1.Cache/Increment"
            done = subprocess.run([*CURL.split(), *words, url], capture_output=True, text=True, check=False)
            answer |= (
                {"error": {"message": done.stderr}}
                if done.returncode
                else {"ok": json.loads(done.stdout)["number"]}
            )
        print(json.dumps(answer), flush=True)  # noqa: T201
