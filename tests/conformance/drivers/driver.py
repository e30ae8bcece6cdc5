"""Makes gRPC calls with grpcio. tests/conformance/clients.py describes its arguments, input and output."""

import asyncio
import sys
from base64 import b64decode, b64encode
from pathlib import Path

import grpc


def say(*words):
    sys.stdout.write(
        " ".join(b64encode(w).decode() if isinstance(w, bytes) else str(w) for w in words) + "\n"
    )
    sys.stdout.flush()


async def report(number, call, is_unary):
    try:
        if is_unary:
            say(number, "message", await call)
        else:
            async for message in call:
                say(number, "message", message)
    except grpc.RpcError, asyncio.CancelledError:
        pass
    error = dict(tuple(await call.trailing_metadata())).get("holdfast-error-bin", b"")
    say(number, "status", (await call.code()).value[0], (await call.details() or "").encode(), error)


async def send(call, messages):
    while (message := await messages.get()) is not None:
        await call.write(message)
    await call.done_writing()


def connect(addresses, *files):
    target, options = f"ipv4:{addresses}", [("grpc.lb_policy_name", "round_robin")]
    if not files:
        return grpc.aio.insecure_channel(target, options)
    options.append(("grpc.default_authority", "localhost"))
    ca, cert, key = (Path(file).read_bytes() for file in files)
    return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(ca, key, cert), options)


async def main():
    channel, lines = connect(*sys.argv[1:]), asyncio.StreamReader(limit=1 << 26)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    calls, unsent, tasks = {}, {}, []
    async for line in lines:
        number, verb, *rest = line.decode().removesuffix("\n").split(" ")
        if verb in ("unary", "open"):
            compression = grpc.Compression.Gzip if rest[2] == "gzip" else None
            options = {"timeout": int(rest[1]) / 1000, "compression": compression}
        if verb == "unary":
            call = channel.unary_unary(rest[0])(b64decode(rest[3]), **options)
            tasks.append(asyncio.create_task(report(number, call, is_unary=True)))
        elif verb == "open":
            calls[number], unsent[number] = channel.stream_stream(rest[0])(**options), asyncio.Queue()
            tasks.append(asyncio.create_task(send(calls[number], unsent[number])))
        elif verb in ("send", "close"):
            unsent[number].put_nowait(b64decode(rest[0]) if rest else None)
        elif verb == "read":
            tasks.append(asyncio.create_task(report(number, calls[number], is_unary=False)))
        elif verb == "cancel":
            calls[number].cancel()


if __name__ == "__main__":
    asyncio.run(main())
