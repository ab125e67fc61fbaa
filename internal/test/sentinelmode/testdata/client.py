"""Uses a Python library in Sentinel mode: see the type library in libraries_test.go."""

import asyncio
import importlib
import inspect
import sys

library, role, *ports = sys.argv[1:]
sentinels = [("127.0.0.1", int(port)) for port in ports]


async def main():
    sentinel = importlib.import_module(library + ".sentinel").Sentinel(sentinels, socket_timeout=1, decode_responses=True)
    client = sentinel.master_for("mymaster") if role == "master" else sentinel.slave_for("mymaster")
    while key := (await asyncio.to_thread(sys.stdin.readline)).strip():
        try:
            reply = client.set(key, 1) if role == "master" else client.get(key)
            if inspect.isawaitable(reply):
                reply = await reply
        except Exception as error:
            reply = repr(error)
        print("OK" if reply is True else reply, flush=True)


asyncio.run(main())
