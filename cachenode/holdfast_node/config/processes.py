"""Derives the configurations of all nodes on a host (`processes`) from the first node's."""

from __future__ import annotations

from dataclasses import replace

from holdfast._shared import host_port

from holdfast_node.config.addresses import check_grpc_address
from holdfast_node.config.errors import ConfigError
from holdfast_node.config.node_config import Config


def of_host(config: Config) -> list[Config]:
    """Returns one configuration per process, or raises ConfigError if their ports overlap."""
    nodes = [config, *(_extra_node_config(config, above) for above in range(1, config.processes))]
    used = {config.shared_port}
    listed = {entry.address for entry in config.nodes} | set(config.seeds)
    for node in nodes:
        check_grpc_address("processes", node.address)
        ports = node.own_ports()
        is_listed = node is not config and node.advertise in listed
        twice = used.intersection(ports) or (ports[:1] if is_listed else ())
        if twice:
            raise ConfigError(
                "processes",
                f"each kind of port needs {config.processes} in a row, so {min(twice)} would be used twice:"
                " move the ports apart",
            )
        used.update(ports)
    return nodes


def _extra_node_config(first: Config, offset: int) -> Config:
    def moved(address: str) -> str:
        return host_port.with_port(address, host_port.port(address) + offset)

    name, audit = f"process-{offset + 1}", first.audit.file
    folder = first.data_dir / name
    audit = audit.with_stem(f"{audit.stem}-{name}") if first.audit.always else folder / audit.name
    return replace(
        first,
        node=0,
        nodes=(),
        init=False,
        restore=False,
        join=first.advertise,
        seeds=(first.advertise,) if first.seeds else (),
        data_dir=folder,
        address=moved(first.address),
        advertise=moved(first.advertise),
        http_address=moved(first.http_address),
        peer_port=first.peer_port and first.peer_port + offset,
        advertised_peer_port=first.advertised_peer_port and first.advertised_peer_port + offset,
        direct_port=first.direct_port and first.direct_port + offset,
        device_port=first.device_port and first.device_port + offset,
        audit=replace(first.audit, file=audit),
    )
