"""The administration methods, each of which takes a request message and returns a response."""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, Self, TypeVar, overload

from google.protobuf.message import Message

from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.v1 import access_pb2 as access
from holdfast.v1 import backup_pb2 as backup
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import cluster_pb2 as cluster
from holdfast.v1 import groups_pb2 as groups
from holdfast.v1 import mirrors_pb2 as mirrors
from holdfast.v1 import placement_pb2 as placement
from holdfast.v1 import recovery_pb2 as recovery
from holdfast.v1 import rollouts_pb2 as rollouts
from holdfast.v1 import tables_pb2 as tables
from holdfast.v1 import tracing_pb2 as tracing

if TYPE_CHECKING:
    from collections.abc import Coroutine

Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)
_Request_contra = TypeVar("_Request_contra", contravariant=True)
_Response_co = TypeVar("_Response_co", covariant=True)


class BoundMethod(Protocol[_Request_contra, _Response_co]):
    """A method bound to an `Admin`. It takes the same arguments as `Admin.call`."""

    def __call__(
        self, request: _Request_contra, /, *, timeout_s: float | None = None
    ) -> Coroutine[Any, Any, _Response_co]: ...


class Method[Request: Message, Response: Message]:
    """A unary method of a service."""

    def __init__(self, request: type[Request], response: type[Response]) -> None:
        self.request, self.response = request, response
        self.name, self.path, _ = rpc_of(request)

    def changes(self, request: Request) -> bool:
        """Returns whether this request can have an effect."""
        return isinstance(self, Change) and not getattr(request, "dry_run", False)

    @overload
    def __get__(self, admin: None, owner: type) -> Self: ...
    @overload
    def __get__(self, admin: Admin, owner: type) -> BoundMethod[Request, Response]: ...
    def __get__(self, admin: Admin | None, owner: type) -> Self | BoundMethod[Request, Response]:
        return self if admin is None else partial(admin.call, self)


class Query(Method[Request, Response]):
    """A read-only admin method."""


class Change(Method[Request, Response]):
    """An admin method that changes the cluster, unless its request is a dry run."""


class DeduplicatedChange(Change[Request, Response]):
    """An admin method whose change is safe to retry, even if the first attempt arrives last."""


class Admin(ABC):
    """The interface of an admin client, with one attribute for each method.

    For example: `await admin.get_plan(GetPlanRequest(id=7))`. The proto files describe each method.
    """

    timeout_s: float

    @abstractmethod
    async def call(
        self, method: Method[Request, Response], request: Request, *, timeout_s: float | None = None
    ) -> Response:
        """Calls a method, such as `Admin.get_plan`. Raises HoldfastError."""

    get_map = Query(placement.GetMapRequest, placement.GetMapResponse)
    list_nodes = Query(placement.ListNodesRequest, placement.ListNodesResponse)
    list_replicas = Query(placement.ListReplicasRequest, placement.ListReplicasResponse)
    list_hot_keys = Query(placement.ListHotKeysRequest, placement.ListHotKeysResponse)
    get_namespace_figures = Query(placement.GetNamespaceFiguresRequest, placement.GetNamespaceFiguresResponse)
    get_read_sample = Query(placement.GetReadSampleRequest, placement.GetReadSampleResponse)
    transfer_leader = Change(placement.TransferLeaderRequest, placement.TransferLeaderResponse)
    split_shard = Change(placement.SplitShardRequest, placement.SplitShardResponse)
    merge_shards = Change(placement.MergeShardsRequest, placement.MergeShardsResponse)
    move_shard = Change(placement.MoveShardRequest, placement.MoveShardResponse)
    list_plans = Query(placement.ListPlansRequest, placement.ListPlansResponse)
    get_successors = Query(placement.GetSuccessorsRequest, placement.GetSuccessorsResponse)
    get_plan = Query(placement.GetPlanRequest, placement.GetPlanResponse)
    cancel_plan = Change(placement.CancelPlanRequest, placement.CancelPlanResponse)
    init_cluster = Change(placement.InitClusterRequest, placement.InitClusterResponse)
    add_node = Change(placement.AddNodeRequest, placement.AddNodeResponse)
    set_node = Change(placement.SetNodeRequest, placement.SetNodeResponse)
    cordon_host = Change(placement.CordonHostRequest, placement.CordonHostResponse)
    remove_node = Change(placement.RemoveNodeRequest, placement.RemoveNodeResponse)
    list_namespaces = Query(placement.ListNamespacesRequest, placement.ListNamespacesResponse)
    create_namespace = Change(placement.CreateNamespaceRequest, placement.CreateNamespaceResponse)
    set_namespace = Change(placement.SetNamespaceRequest, placement.SetNamespaceResponse)
    delete_namespace = Change(placement.DeleteNamespaceRequest, placement.DeleteNamespaceResponse)
    get_planning = Query(placement.GetPlanningRequest, placement.GetPlanningResponse)
    set_planning = Change(placement.SetPlanningRequest, placement.SetPlanningResponse)
    explain_planning = Query(placement.ExplainPlanningRequest, placement.ExplainPlanningResponse)
    get_upgrade = Query(placement.GetUpgradeRequest, placement.GetUpgradeResponse)
    finalize_upgrade = Change(placement.FinalizeUpgradeRequest, placement.FinalizeUpgradeResponse)

    who_am_i = Query(access.WhoAmIRequest, access.WhoAmIResponse)
    get_access = Query(access.GetAccessRequest, access.GetAccessResponse)
    enable_access = Change(access.EnableAccessRequest, access.EnableAccessResponse)
    disable_access = Change(access.DisableAccessRequest, access.DisableAccessResponse)
    set_namespace_access = Change(access.SetNamespaceAccessRequest, access.SetNamespaceAccessResponse)
    list_users = Query(access.ListUsersRequest, access.ListUsersResponse)
    set_user = Change(access.SetUserRequest, access.SetUserResponse)
    delete_user = Change(access.DeleteUserRequest, access.DeleteUserResponse)
    list_roles = Query(access.ListRolesRequest, access.ListRolesResponse)
    set_role = Change(access.SetRoleRequest, access.SetRoleResponse)
    delete_role = Change(access.DeleteRoleRequest, access.DeleteRoleResponse)
    list_tokens = Query(access.ListTokensRequest, access.ListTokensResponse)
    create_token = Change(access.CreateTokenRequest, access.CreateTokenResponse)
    create_device_token = Change(access.CreateDeviceTokenRequest, access.CreateDeviceTokenResponse)
    revoke_token = Change(access.RevokeTokenRequest, access.RevokeTokenResponse)
    list_revocations = Query(access.ListRevocationsRequest, access.ListRevocationsResponse)
    revoke_certificate = Change(access.RevokeCertificateRequest, access.RevokeCertificateResponse)
    unrevoke_certificate = Change(access.UnrevokeCertificateRequest, access.UnrevokeCertificateResponse)

    get_catalog = Query(backup.GetCatalogRequest, backup.GetCatalogResponse)
    record_backup = Change(backup.RecordBackupRequest, backup.RecordBackupResponse)
    begin_restore = Change(backup.BeginRestoreRequest, backup.BeginRestoreResponse)
    stage_namespace = Change(backup.StageNamespaceRequest, backup.StageNamespaceResponse)
    write_records = Change(backup.WriteRecordsRequest, backup.WriteRecordsResponse)
    end_restore = Change(backup.EndRestoreRequest, backup.EndRestoreResponse)

    mirrors_follow = Change(mirrors.MirrorsFollowRequest, mirrors.MirrorsFollowResponse)
    mirrors_apply = DeduplicatedChange(mirrors.MirrorsApplyRequest, mirrors.MirrorsApplyResponse)
    mirrors_status = Query(mirrors.MirrorsStatusRequest, mirrors.MirrorsStatusResponse)
    mirrors_promote = Change(mirrors.MirrorsPromoteRequest, mirrors.MirrorsPromoteResponse)
    mirrors_set_successor = Change(mirrors.MirrorsSetSuccessorRequest, mirrors.MirrorsSetSuccessorResponse)
    mirrors_renew = DeduplicatedChange(mirrors.MirrorsRenewRequest, mirrors.MirrorsRenewResponse)
    mirrors_read_access = Query(mirrors.MirrorsReadAccessRequest, mirrors.MirrorsReadAccessResponse)
    mirrors_copy_access = DeduplicatedChange(
        mirrors.MirrorsCopyAccessRequest, mirrors.MirrorsCopyAccessResponse
    )
    mirrors_read_groups = Query(mirrors.MirrorsReadGroupsRequest, mirrors.MirrorsReadGroupsResponse)
    mirrors_copy_groups = DeduplicatedChange(
        mirrors.MirrorsCopyGroupsRequest, mirrors.MirrorsCopyGroupsResponse
    )

    get_recovery_plan = Query(recovery.GetRecoveryPlanRequest, recovery.GetRecoveryPlanResponse)
    apply_recovery = Change(recovery.ApplyRecoveryRequest, recovery.ApplyRecoveryResponse)

    rollouts_start = Change(rollouts.RolloutsStartRequest, rollouts.RolloutsStartResponse)
    rollouts_get = Query(rollouts.RolloutsGetRequest, rollouts.RolloutsGetResponse)
    rollouts_list = Query(rollouts.RolloutsListRequest, rollouts.RolloutsListResponse)
    rollouts_change = Change(rollouts.RolloutsChangeRequest, rollouts.RolloutsChangeResponse)
    rollouts_excuse = Change(rollouts.RolloutsExcuseRequest, rollouts.RolloutsExcuseResponse)
    rollouts_survey = Query(rollouts.RolloutsSurveyRequest, rollouts.RolloutsSurveyResponse)
    rollouts_step = DeduplicatedChange(rollouts.RolloutsStepRequest, rollouts.RolloutsStepResponse)

    groups_list = Query(groups.GroupsListRequest, groups.GroupsListResponse)
    groups_get = Query(groups.GroupsGetRequest, groups.GroupsGetResponse)
    groups_apply = Change(groups.GroupsApplyRequest, groups.GroupsApplyResponse)
    groups_delete = Change(groups.GroupsDeleteRequest, groups.GroupsDeleteResponse)

    tables_claim = Change(tables.TablesClaimRequest, tables.TablesClaimResponse)
    tables_release = Change(tables.TablesReleaseRequest, tables.TablesReleaseResponse)

    get_status = Query(cluster.GetStatusRequest, cluster.GetStatusResponse)
    list_jobs = Query(cluster.ListJobsRequest, cluster.ListJobsResponse)
    list_events = Query(cluster.ListEventsRequest, cluster.ListEventsResponse)
    list_samples = Query(cluster.ListSamplesRequest, cluster.ListSamplesResponse)

    list_slow_operations = Query(tracing.ListSlowOperationsRequest, tracing.ListSlowOperationsResponse)
    history = Query(cache.HistoryRequest, cache.HistoryResponse)
