"""A Griffe extension that shows the SDK's blocking methods in the API reference.

They are assignments such as `get = blocking(Client.get)`, in which Griffe sees only an attribute.
"""

from __future__ import annotations

import griffe


class BlockingMethods(griffe.Extension):
    def on_class(self, *, cls, **_):
        for name, member in list(cls.members.items()):
            if method := wrapped_method(member):
                cls.set_member(name, blocking_form(name, method))


def wrapped_method(member) -> griffe.Function | None:
    """Returns the asyncio method that an attribute wraps, or None for any other member."""
    if member.is_alias or not member.is_attribute:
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
