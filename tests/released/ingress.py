#!/usr/bin/env python3
"""An ingress for `mixed`, which terminates TLS in front of a relay's TCP port on loopback.

    ingress.py CERTIFICATE_DIR PORT RELAY_PORT CLIENT_IP=UPGRADE...

Each client may use only its upgrade protocol, `websocket` or `macula/1`, so it cannot fall back to the other.
"""
import asyncio
import ssl
import sys

certs, port, relay_port, *rules = sys.argv[1:]
upgrades = dict(rule.split('=') for rule in rules)


async def forward(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()


async def accept(reader, writer):
    head = await reader.readuntil(b'\r\n\r\n')
    upgrade = upgrades[writer.get_extra_info('peername')[0]]
    if f'\r\nupgrade: {upgrade}\r\n'.encode() not in head.lower():
        writer.write(b'HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n')
        writer.close()
        return
    relay_reader, relay_writer = await asyncio.open_connection('127.0.0.1', relay_port)
    relay_writer.write(head)
    await asyncio.gather(forward(reader, relay_writer), forward(relay_reader, writer))


async def main():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.load_cert_chain(f'{certs}/tls.crt', f'{certs}/tls.key')
    server = await asyncio.start_server(accept, '0.0.0.0', port, ssl=tls)
    await server.serve_forever()


asyncio.run(main())
