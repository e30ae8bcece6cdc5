"""A Griffe extension that shows the SDK's generated methods in the API reference.

They are assignments such as `get = blocking(Client.get)` or `add, aadd = _both(_add)`, in which Griffe
sees no method.
"""

from __future__ import annotations

import ast

import griffe


class BlockingMethods(griffe.Extension):
    def on_class(self, *, cls, **_):
        for name, member in list(cls.members.items()):
            if method := wrapped_method(member):
                cls.set_member(name, blocking_form(name, method))


def wrapped_method(member) -> griffe.Function | None:
    """Returns the asyncio method that an attribute of the class wraps, or None for any other member."""
    if member.is_alias or "class-attribute" not in member.labels:
        return None
    match member.value:
        case griffe.ExprCall(arguments=[griffe.ExprAttribute() as argument, *_]):
            if argument.canonical_path.startswith("holdfast.") and argument.last.name == member.name:
                return member.modules_collection[argument.canonical_path]
    return None


def blocking_form(name: str, method: griffe.Function) -> griffe.Function:
    """Returns a method with the same parameters and summary, which links to the full description."""
    summary = method.docstring.lines[0] if method.docstring else ""
    link = f"[`{method.parent.name}.{method.name}`][{method.path}]"
    return griffe.Function(
        name,
        lineno=method.lineno,
        parameters=method.parameters,
        returns=None if "Async" in str(method.returns) or "async" not in method.labels else method.returns,
        docstring=griffe.Docstring(f"{summary} This is the blocking form of {link}."),
    )


class DjangoMethods(griffe.Extension):
    def on_class_members(self, *, node, cls, **_):
        for statement in node.body:
            match statement:
                case ast.Assign([ast.Tuple([plain, awaited])], ast.Call(ast.Name("_both"), [source])):
                    cls.set_member(plain.id, django_form(plain.id, awaited.id, cls[source.id]))


def django_form(name: str, async_name: str, method: griffe.Function) -> griffe.Function:
    """Returns the public form of a private method of the Django backend, which lacks the `caller`."""
    return griffe.Function(
        name,
        lineno=method.lineno,
        parameters=griffe.Parameters(*(each for each in method.parameters if each.name != "caller")),
        returns=method.returns,
        docstring=griffe.Docstring(f"{method.docstring.value}\n\nThe async form is `{async_name}`."),
    )
