"""The comments of the protos, as grpcurl shows them: one at a time, without their neighbours."""

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from holdfast_node.rpc.descriptors import STORED

# The numbers of fields in descriptor.proto, by which comments are located.
MESSAGES, SERVICES, MEMBERS, NESTED = 4, 6, 2, 3


def paths_in(messages, path, scope=""):
    for at, message in enumerate(messages):
        if message.options.map_entry:
            continue
        for number, field in enumerate(message.field):
            yield f"{scope}{message.name}.{field.name}", (*path, at, MEMBERS, number)
        yield from paths_in(message.nested_type, (*path, at, NESTED), f"{scope}{message.name}.")


def comments():
    """Returns the comment of each service, method and field."""
    by_name = {}
    for file in FileDescriptorSet.FromString(STORED.read_bytes()).file:
        by_path = {tuple(each.path): each.leading_comments.strip() for each in file.source_code_info.location}
        paths = dict(paths_in(file.message_type, (MESSAGES,)))
        for at, service in enumerate(file.service):
            paths[service.name] = (SERVICES, at)
            for number, method in enumerate(service.method):
                paths[f"{service.name}/{method.name}"] = (SERVICES, at, MEMBERS, number)
        by_name |= {name: by_path.get(path, "") for name, path in paths.items()}
    return by_name


def test_each_service_method_and_field_has_a_comment_of_its_own():
    assert [name for name, comment in comments().items() if not comment] == []


def test_the_methods_that_only_our_own_programs_call_are_marked():
    marked = {
        name for name, comment in comments().items() if "/" in name and comment.startswith("Internal: ")
    }

    assert marked == {
        "GroupStore/Edit",
        "GroupStore/Get",
        "Mirrors/Apply",
        "Mirrors/CopyAccess",
        "Mirrors/CopyGroups",
        "Mirrors/ReadAccess",
        "Mirrors/ReadGroups",
        "Mirrors/Renew",
        "Placement/JoinCluster",
        "Recovery/StepRecovery",
        "Rollouts/Step",
        "Tables/Claim",
        "Tables/Release",
        "Watch/Watch",
    }
