"""Makes the OpenAPI file from openapi.yaml and the protos with their comments. stubs.py calls it."""

from __future__ import annotations

import json
import re
from collections import Counter
from pathlib import Path

import yaml
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorSet

TEXT = {"type": "string"}
REAL = {"type": "number", "format": "double"}  # no field takes or gives "NaN" or "Infinity"
INT32 = {"type": "integer", "format": "int32"}
UINT32 = {"type": "integer", "format": "int64", "minimum": 0, "maximum": 2**32 - 1}
INT64 = {"type": "string", "pattern": "^-?[0-9]{1,19}$"}
UINT64 = {"type": "string", "pattern": "^[0-9]{1,20}$"}
SCALARS = {
    Field.TYPE_STRING: TEXT,
    Field.TYPE_BYTES: {"type": "string", "format": "byte"},
    Field.TYPE_BOOL: {"type": "boolean"},
    **dict.fromkeys((Field.TYPE_DOUBLE, Field.TYPE_FLOAT), REAL),
    **dict.fromkeys((Field.TYPE_INT32, Field.TYPE_SINT32), INT32),
    **dict.fromkeys((Field.TYPE_UINT32, Field.TYPE_FIXED32), UINT32),
    **dict.fromkeys((Field.TYPE_INT64, Field.TYPE_SINT64), INT64),
    **dict.fromkeys((Field.TYPE_UINT64, Field.TYPE_FIXED64), UINT64),
}
FAILURE = {"$ref": "#/components/responses/Failure"}
IDEMPOTENCY_KEY = {"$ref": "#/components/parameters/IdempotencyKey"}
TIMEOUT = {"$ref": "#/components/parameters/Timeout"}
BY_HAND = Path(__file__).with_name("openapi.yaml").read_text()
EXAMPLES = yaml.safe_load(BY_HAND)["x-examples"]


def reference(name):
    return {"$ref": f"#/components/schemas/{name.removeprefix('.holdfast.v1.')}"}


def described(schema, comment):
    return {**schema, "description": comment} if comment else schema


def field_schema(field, message):
    for entry in message.nested_type:
        if entry.options.map_entry and field.type_name.endswith(f".{entry.name}"):
            return {"type": "object", "additionalProperties": field_schema(entry.field[1], entry)}
    single = reference(field.type_name) if field.type_name else SCALARS[field.type]
    return {"type": "array", "items": single} if field.label == Field.LABEL_REPEATED else single


def field_comment(field, message, comment):
    """OpenAPI's oneOf would make generated clients clumsy, so a oneof is only mentioned."""
    others = [
        each.json_name
        for each in message.field
        if each.name != field.name and each.HasField("oneof_index") and each.oneof_index == field.oneof_index
    ]
    return (
        f"{comment}\nExcludes {', '.join(others)}.".strip()
        if others and field.HasField("oneof_index")
        else comment
    )


def schemas(messages, enums, comments, prefix="", at_messages=(4,), at_enums=(5,)):
    """The numbers are those of the fields in descriptor.proto, by which comments are located."""
    for at, enum in enumerate(enums):
        path = (*at_enums, at)
        told = {each.name: comments.get((*path, 2, n)) for n, each in enumerate(enum.value)}
        values = [f"- {name}: {comment}" for name, comment in told.items() if comment]
        schema = {"type": "string", "enum": [each.name for each in enum.value]}
        yield prefix + enum.name, described(schema, "\n".join([comments.get(path, ""), *values]).strip())
    for at, message in enumerate(messages):
        if message.options.map_entry:
            continue
        path, name = (*at_messages, at), prefix + message.name
        properties = {
            field.json_name: described(
                field_schema(field, message), field_comment(field, message, comments.get((*path, 2, n), ""))
            )
            for n, field in enumerate(message.field)
        }
        yield name, described({"type": "object", "properties": properties}, comments.get(path))
        yield from schemas(
            message.nested_type, message.enum_type, comments, f"{name}.", (*path, 3), (*path, 4)
        )


def name_constants(types):
    """Clients in Go have all constants in one package, so a value of several enums needs several names."""
    enums = {name: schema for name, schema in types.items() if "enum" in schema}
    uses = Counter(value for schema in enums.values() for value in schema["enum"])
    for name, schema in enums.items():
        owner = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name.partition(".")[0]).upper()
        constants = [value if uses[value] == 1 else f"{owner}_{value}" for value in schema["enum"]]
        if constants != schema["enum"]:
            schema["x-enum-varnames"] = constants


def in_json_names(comment, names):
    """Comments name fields as the protos do, but a reader of this file sees only their names in JSON."""
    return re.sub(r"\b[a-z]+(?:_[a-z0-9]+)+\b", lambda word: names.get(word[0], word[0]), comment)


def operation(service, method, comment, example):
    if not comment:
        raise SystemExit(
            f"{service.name}.{method.name} needs a comment whose first sentence says what it does"
        )
    kind = "application/x-ndjson" if method.server_streaming else "application/json"
    success = {
        "description": "One response in each line." if method.server_streaming else "The response.",
        "content": {kind: {"schema": reference(method.output_type)}},
    }
    body = {"schema": reference(method.input_type)} | ({} if example is None else {"example": example})
    writes_keys = service.name == "Cache" and not method.name.startswith(("Get", "Scan", "History"))
    found = {
        "operationId": service.name + method.name,
        "summary": re.split(r"(?<=\.)\s", comment)[0].replace("\n", " "),
        "description": comment,
        "tags": [service.name],
        "parameters": [TIMEOUT, IDEMPOTENCY_KEY] if writes_keys else [TIMEOUT],
        "requestBody": {"required": True, "content": {kind: body}},
        "responses": {"200": success, "default": FAILURE},
    }
    return {"post": found}


def document(descriptors: bytes) -> str:
    """descriptors: a FileDescriptorSet with source information."""
    whole = yaml.safe_load(BY_HAND)
    paths, types, tags = whole["paths"], whole["components"]["schemas"], whole["tags"]
    del whole["x-examples"]
    files = [file for file in FileDescriptorSet.FromString(descriptors).file if file.package == "holdfast.v1"]
    names = {
        field.name: field.json_name for file in files for each in file.message_type for field in each.field
    }
    for file in files:
        comments = {
            tuple(place.path): in_json_names(place.leading_comments.replace("\n ", "\n").strip(), names)
            for place in file.source_code_info.location
        }
        types.update(schemas(file.message_type, file.enum_type, comments))
        for at, service in enumerate(file.service):
            tags.append(described({"name": service.name}, comments.get((6, at))))
            for n, method in enumerate(service.method):
                if not method.client_streaming:
                    name, comment = f"{service.name}/{method.name}", comments.get((6, at, 2, n))
                    paths[f"/holdfast.v1.{name}"] = operation(service, method, comment, EXAMPLES.get(name))
    name_constants(types)
    return json.dumps(whole, indent=1) + "\n"
