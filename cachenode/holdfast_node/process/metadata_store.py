"""Stores the metadata of the cluster in the data directory, for the next start of the node."""

from __future__ import annotations

import logging
from functools import partial

from holdfast_raft.node.driver import Driver

from holdfast_node.config import Config
from holdfast_node.node.addresses import AddressBook
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.hints import CONFIGURED, METADATA
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import ClusterMetadata

log = logging.getLogger(__name__)


class MetadataStore:
    """Saves the cluster metadata. A failure is only logged, because the next start can ask the cluster."""

    def __init__(self, config: Config, directory: DataDirectory, driver: Driver) -> None:
        self._config = config
        self._directory = directory
        self._driver = driver
        self._copied_nodes: object = None  # the nodes in the last durable copy of the metadata

    def save(self, metadata: ClusterMetadata, addresses: AddressBook) -> None:
        """Stores the metadata, and which configured addresses the cluster knows."""
        try:
            self._save_level(metadata)
            self._save_metadata(metadata)
            self._save_known_addresses(addresses)
        except OSError as error:
            log.warning("node.news_not_kept: %s", error)

    def _save_level(self, metadata: ClusterMetadata) -> None:
        directory = self._directory
        if metadata.incarnation != directory.cluster_incarnation:
            directory.record_cluster(metadata.level, metadata.incarnation)
        elif metadata.level > directory.active_level:  # not on the loop: all nodes would stall together
            store = partial(directory.store_level, metadata.level, is_active=True)
            self._driver.files(store, lambda _: None)

    def _save_metadata(self, metadata: ClusterMetadata) -> None:
        encoded = node_messages.encode(metadata)
        self._directory.hints.write(METADATA, encoded)
        if self._config.seeds and metadata.nodes != self._copied_nodes:
            self._copied_nodes = metadata.nodes
            self._driver.files(partial(self._directory.copy_metadata, encoded), lambda _: None)

    def _save_known_addresses(self, addresses: AddressBook) -> None:
        hints = self._directory.hints
        known = {node.id: node.address for node in self._config.nodes if not addresses.has_moved(node.id)}
        if known != hints.read_by_node(CONFIGURED, str):
            hints.write_by_node(CONFIGURED, known)
