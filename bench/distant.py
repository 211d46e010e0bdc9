"""A TCP relay that makes a loopback server seem distant. Prints its port, and runs until it is killed."""

import argparse
import asyncio
from contextlib import closing, suppress

CHUNK_BYTES = 1 << 16


async def forward(source: asyncio.StreamReader, sink: asyncio.StreamWriter, delay_s: float) -> None:
    """Delay each chunk, and the end of the stream, without limiting the bandwidth."""
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while chunk := await source.read(CHUNK_BYTES):
            loop.call_later(delay_s, sink.write, chunk)
    await asyncio.sleep(delay_s)
    sink.close()


async def serve(port: int, round_trip_s: float) -> None:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
            # The kernel has already completed the TCP handshake, which would have taken a round trip.
            await asyncio.sleep(round_trip_s)
            await asyncio.gather(
                forward(reader, server_writer, round_trip_s / 2),
                forward(server_reader, writer, round_trip_s / 2),
            )

    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, help="The port of the server.")
    parser.add_argument("round_trip_ms", type=float, help="The time that each round trip gains.")
    args = parser.parse_args()
    asyncio.run(serve(args.port, args.round_trip_ms / 1000))


if __name__ == "__main__":
    main()
