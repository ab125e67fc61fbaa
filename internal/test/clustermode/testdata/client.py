"""Uses the cluster client of redis-py: see the type library in libraries_test.go."""

import sys

from redis.cluster import ClusterNode, RedisCluster


def connect():
    nodes = [ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]]
    return RedisCluster(startup_nodes=nodes, socket_timeout=2, decode_responses=True)


def serve(request, *keys):
    if request == "set":
        for key in keys:
            client.set(key, key)
        return keys
    if request == "get":
        return [client.get(key) or "" for key in keys]
    return list(client.scan_iter(match=keys[0], count=100))


client = connect()
for line in sys.stdin:
    try:
        print(*serve(*line.split()), flush=True)
    except Exception as error:
        print("error:", repr(error), flush=True)
        if "cannot pickle" in str(error):  # version 4.3.4 never recovers from this bug of its own
            client = connect()
