"""Declares and runs commands, and defines their common options and exit codes.

`subcommand` and `command_group` register commands and groups. Each needs examples for its help page, and
registering one without examples fails. As in kubectl, each example starts by saying what it does.

`Options` holds --endpoints, --tls-*, --timeout and --output, which may come before or after the subcommand.

`run` runs a command's coroutine, and turns a failure into one sentence and an exit code: 0 ok, 1 error, 2
usage, 3 refused (nothing was changed), 4 outcome unknown.

Data goes to stdout, and everything else goes to stderr through `note`. Output formatting is in output.py, and
the argument types are in parameters.py.
"""

from __future__ import annotations

import os
import sys
import textwrap
from collections.abc import Callable, Coroutine, Iterable
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
import holdfast
from click.core import ParameterSource
from holdfast._redaction import redact
from holdfast._shared.network.settings import VARIABLES, Tls, token_from_environment
from holdfast.errors import HoldfastError, MethodNotSupportedError, PreviousNotKeptError, Reason
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Outcome

from holdfast_cli import context_file, suggestions
from holdfast_cli.lazy import admin_failures, asyncio, endpoint_syntax, identity
from holdfast_cli.parameters import SECONDS

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from holdfast._admin.identity import Pin
    from holdfast.client import Client

    from holdfast_cli.context_file import Context

DEFAULT_ENDPOINT = "127.0.0.1:7400"
DEFAULT_TIMEOUT_S = 5.0

EXIT_ERROR = 1
EXIT_USAGE = 2
EXIT_REFUSED = 3
EXIT_UNKNOWN = 4

# The key under which the root click context stores the words of the command line.
WORDS = "holdfast.words"

Function = TypeVar("Function", bound=Callable[..., Any])


class CommandError(click.ClickException):
    """The command failed. click prints the message and exits with the exit code."""

    def __init__(self, message: str, exit_code: int = EXIT_ERROR, cause: HoldfastError | None = None) -> None:
        super().__init__(message)
        self.cause = cause
        vars(self)["exit_code"] = exit_code  # click declares it for the class, and reads it from the instance


class InterruptedCommandError(CommandError):
    """Ctrl-C ended the command. The message names what may still happen."""


# ---- declaring commands ------------------------------------------------------------


class ExamplesMixin:
    """Ends a help page with the command's examples, as written, and the exit codes."""

    examples = ""

    def format_epilog(self, _ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if self.examples:
            formatter.write("\nExamples:\n" + textwrap.indent(self.examples, "  ") + "\n")
        formatter.write("\nExit codes: 0 ok, 1 error, 2 usage, 3 refused (no effect), 4 outcome unknown\n")


class Subcommand(ExamplesMixin, click.Command):
    """A command without subcommands of its own, such as `shard split`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments, explaining how to pass a value such as -5 that looks like an option."""
        count = len(args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            words = ctx.find_root().meta.get(WORDS)
            if words is None or error.possibilities:
                raise
            line = suggestions.with_separator(self, ctx, words, count)
            if not line:
                raise
            text = f"{error.format_message()} If it is a value, write -- before the values: {line}"
            raise click.UsageError(text, ctx) from None


class CommandGroup(ExamplesMixin, click.Group):
    """A group of commands about one thing, such as `shard`."""

    command_class = Subcommand

    def format_commands(self, _ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands with their whole summaries, which click would cut off at the end of a line."""
        rows = [
            (name, command.get_short_help_str(limit=sys.maxsize))
            for name, command in sorted(self.commands.items())
            if not command.hidden
        ]
        with formatter.section("Commands"):
            formatter.write_dl(rows)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolves a subcommand's name, and suggests another if there is no such subcommand."""
        name = args[0]
        if self.get_command(ctx, name) is None and not name.startswith("-") and not ctx.resilient_parsing:
            raise click.UsageError(f"There is no command {name!r}. {suggestions.hint(self, ctx, name)}", ctx)
        return super().resolve_command(ctx, args)


def subcommand(group: click.Group, name: str, examples: str) -> Callable[[Callable[..., Any]], Subcommand]:
    """Returns a decorator that registers a function as a subcommand of `group`.

    The function receives `Options` as its first argument, and its docstring becomes the help page.
    """

    def register(function: Callable[..., Any]) -> Subcommand:
        command = click.command(name, cls=Subcommand)(click.pass_obj(function))
        command.examples = _check_examples(name, examples)
        group.add_command(command)
        return command

    return register


def command_group(parent: click.Group, name: str, text: str, examples: str) -> CommandGroup:
    """Registers a group of commands under `parent`."""
    group = CommandGroup(name, help=text)
    group.examples = _check_examples(name, examples)
    parent.add_command(group)
    return group


def _check_examples(name: str, examples: str) -> str:
    text = textwrap.dedent(examples).strip()
    if "$ " not in text:
        raise ValueError(f"command {name!r} has no example")
    return text


# ---- options that all commands take ------------------------------------------------


class Options:
    """The options common to all commands, with defaults from a context. click passes them as `obj`.

    The command line overrides the environment, which overrides the current context. The current context is
    ignored if the endpoints come from elsewhere, because its namespace may not exist in that cluster.
    """

    def __init__(self, connect: Callable[..., AbstractAsyncContextManager[Client]] | None = None) -> None:
        self._connect = connect
        self.given: dict[str, Any] = {}  # field -> its value on the command line or in the environment
        self.typed: set[str] = set()  # the fields that were given on the command line
        self._is_cluster_noted = False
        self.run_coroutine: Callable[[Coroutine[Any, Any, Any]], Any] | None = None  # set by `holdfast shell`

    @cached_property
    def context(self) -> Context | None:
        """The context in use, if any. Raises click.UsageError if the named context does not exist."""
        if "context" not in self.given and "endpoints" in self.given:
            return None
        known = context_file.read()
        name = self.given.get("context") or known.current
        return known.get(name) if name else None

    @property
    def endpoints(self) -> str:
        """The nodes to connect to."""
        is_overruled = "context" in self.typed and "endpoints" not in self.typed
        if "endpoints" in self.given and not is_overruled:
            return str(self.given["endpoints"])
        return self.context.endpoints if self.context else DEFAULT_ENDPOINT

    @cached_property
    def pin(self) -> Pin:
        """The `Pin` that restricts the command's connections to the first cluster that it reached."""
        return identity.Pin()

    @property
    def tls(self) -> Tls | bool:
        """The `tls` argument for `holdfast.connect`."""
        settings = Tls(*(self._setting(f"tls_{field}") for field in Tls._fields))
        return settings if any(settings) else endpoint_syntax.demands_tls(self.endpoints)

    def _setting(self, field: str) -> str | None:
        """Returns a setting from the command line, the environment or the context.

        An explicit --context overrides the environment, which is then meant for another cluster.
        """
        if field in self.typed or (field in self.given and "context" not in self.typed):
            return self.given[field] or None
        return getattr(self.context, field, None)

    @property
    def credentials(self) -> dict[str, Any]:
        """The `tls` and `api_token` arguments for `holdfast.connect`."""
        return {"tls": self.tls, "api_token": self._api_token()}

    def _api_token(self) -> str | Path:
        if "token_file" in self.typed:
            return Path(self.given["token_file"])
        if not self.tls or self.endpoints.startswith("unix:"):
            return ""
        inherited = "" if "context" in self.typed else self.given.get("api_token", token_from_environment())
        file = getattr(self.context, "token_file", None) if not inherited else None
        return Path(file) if file else inherited

    @property
    def timeout_s(self) -> float:
        """The timeout for each operation."""
        of_context = self.context.timeout_s if self.context and "timeout_s" not in self.given else None
        return float(self.given.get("timeout_s") or of_context or DEFAULT_TIMEOUT_S)

    @property
    def namespace(self) -> str:
        """The namespace that commands use if -n is not given."""
        return self.context.namespace or DEFAULT_NAMESPACE if self.context else DEFAULT_NAMESPACE

    @property
    def output(self) -> str:
        """The output format, "table" or "json"."""
        return str(self.given.get("output", "table"))

    @staticmethod
    def of_cluster(name: str, timeout_s: float) -> Options:
        """Returns options for a second cluster, given as a context name or as endpoints.

        They do not inherit the first cluster's credentials.
        """
        options, field = Options(), "endpoints" if ":" in name else "context"
        options.given, options.typed = {field: name, "timeout_s": timeout_s}, {field}
        return options

    def announce_cluster(self) -> None:
        """Prints which cluster is about to be changed, if its address came from a context.

        The user has not typed the address in that case. The message is printed at most once.
        """
        is_from_context = self.context is not None and self.context.endpoints == self.endpoints
        if is_from_context and not self._is_cluster_noted and not self.is_json:
            assert self.context is not None
            note(f"context {self.context.name}: {self.endpoints}")
        self._is_cluster_noted = True

    @property
    def connect(self) -> Callable[..., AbstractAsyncContextManager[Client]]:
        """The function that connects a client: `holdfast.connect`, unless a test replaces it."""
        return self._connect or holdfast.connect

    @property
    def is_shell(self) -> bool:
        """Whether `holdfast shell` runs the command."""
        return self.run_coroutine is not None

    @property
    def is_json(self) -> bool:
        return self.output == "json"

    def __repr__(self) -> str:
        return f"<Options {redact(self.endpoints)}, {self.output}, {self.timeout_s} s>"


def _store_as(field: str) -> Callable[[click.Context, click.Parameter, Any], Any]:
    """Returns a click callback that stores an option's value in `Options` if it was given.

    The option may appear before or after the subcommand. Its environment variable is read in both positions,
    and must not override a value from the command line.
    """

    def callback(ctx: click.Context, parameter: click.Parameter, value: Any) -> Any:
        options = ctx.ensure_object(Options)
        is_typed = ctx.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE
        if value is not None and (is_typed or field not in options.given):
            options.given[field] = value
        if is_typed:
            options.typed.add(field)
        return value

    return callback


def output_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the -o/--output option to a command."""
    return click.option(
        "-o", "--output", type=click.Choice(["table", "json"]), expose_value=False,
        callback=_store_as("output"), help="Output format. Default: table.",
    )(function)  # fmt: skip


def complete_context(_ctx: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Completes the name of a context."""
    return sorted(name for name in context_file.read().named if name.startswith(typed))


def tls_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds --tls-ca, --tls-cert, --tls-key, --tls-server-name and --token-file to a command."""
    function = click.option(
        "--token-file", metavar="FILE", expose_value=False, callback=_store_as("token_file"),
        help="File with your API token. You can set HOLDFAST_TOKEN instead.",
    )(function)  # fmt: skip
    texts = {
        "server_name": (
            "NAME",
            "Host name to expect in the nodes' certificates, if it differs from the endpoint.",
        ),
        "key": ("FILE", "Private key of the client certificate."),
        "cert": ("FILE", "Client certificate, for mTLS."),
        "ca": ("FILE", "Use TLS, and trust the CAs in this file."),
    }
    for field, (metavar, text) in texts.items():
        function = click.option(
            f"--tls-{field.replace('_', '-')}", metavar=metavar, envvar=VARIABLES[field], expose_value=False,
            callback=_store_as(f"tls_{field}"), help=text,
        )(function)  # fmt: skip
    return function


def endpoints_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds --endpoints, --context, --timeout and the TLS options to a command.

    The first three are eager, because they determine the default of --namespace.
    """
    function = tls_options(function)
    function = click.option(
        "--timeout", type=SECONDS, expose_value=False, callback=_store_as("timeout_s"), is_eager=True,
        help="Timeout for each operation, such as 500ms or 5s. Default: 5s.",
    )(function)  # fmt: skip
    function = click.option(
        "--context", metavar="NAME", envvar="HOLDFAST_CONTEXT", expose_value=False,
        callback=_store_as("context"), is_eager=True, shell_complete=complete_context,
        help="Use the cluster of this context (`holdfast context list`). Environment variable:"
        " HOLDFAST_CONTEXT.",
    )(function)  # fmt: skip
    return click.option(
        "--endpoints", metavar="HOST:PORT[,...]", envvar="HOLDFAST_ENDPOINTS", expose_value=False,
        callback=_store_as("endpoints"), is_eager=True,
        help="Addresses of one or more nodes of the cluster. Environment variable: HOLDFAST_ENDPOINTS."
        f" Default: the current context's endpoints, or {DEFAULT_ENDPOINT}.",
    )(function)  # fmt: skip


def _namespace_or_default(ctx: click.Context, _parameter: click.Parameter, given: str | None) -> str:
    return given if given is not None else ctx.ensure_object(Options).namespace


def namespace_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the -n/--namespace option to a command."""
    return click.option(
        "-n", "--namespace", callback=_namespace_or_default,
        help=f"Namespace of the keys. Default: the context's namespace, or {DEFAULT_NAMESPACE!r}.",
    )(function)  # fmt: skip


def cluster_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the connection and output options, for a command that connects to a cluster."""
    return endpoints_option(output_option(function))


def in_namespace[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds -n/--namespace and the `cluster_options` to a command."""
    return cluster_options(namespace_option(function))


def dry_run_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the --dry-run option to a command."""
    return click.option(
        "--dry-run", is_flag=True, help="Show what the command would do, without changing anything."
    )(function)  # fmt: skip


# ---- running -----------------------------------------------------------------------


def exit_code_of(error: HoldfastError) -> int:
    """Returns the exit code for an error.

    The code is 3 if nothing was changed, 4 if the outcome is unknown, and 1 if the change was applied but its
    result is lost.
    """
    if error.outcome is Outcome.REFUSED:
        return EXIT_REFUSED
    return EXIT_ERROR if isinstance(error, PreviousNotKeptError) else EXIT_UNKNOWN


def explain(error: HoldfastError) -> str:
    """Describes an error for the user: what failed, whether anything changed, and when to retry."""
    parts = [str(error)]
    # In other errors, `field` is a marker for programs, not something that the user has given.
    is_argument = error.reason is Reason.INVALID and not isinstance(error, MethodNotSupportedError)
    if is_argument and error.field not in error.message:
        parts.append(f"field {error.field}")
    if error.retry_after_ms:
        parts.append(f"retry after {error.retry_after_ms} ms")
    if error.outcome is Outcome.UNKNOWN:
        parts.append("outcome unknown: it may have been applied, so read before you retry")
    elif error.outcome is Outcome.REFUSED:
        parts.append("nothing was changed")
    return "; ".join(parts)


def run[Returned](
    work: Coroutine[Any, Any, Returned], *, writes: bool = False, next_step: str = "", if_unknown: str = "",
    continues: str = "",
) -> Returned:  # fmt: skip
    """Runs a command's coroutine, and converts its failures to CommandError.

    Args:
        work: The coroutine.
        writes: Whether the command may have changed something if it is interrupted.
        next_step: Which command helps after a refusal. The server's message gives the reason.
        if_unknown: Which command helps after a failure whose outcome is unknown.
        continues: What continues in the cluster after Ctrl-C, and which command follows it.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # otherwise gRPC logs every failed handshake itself
    context = click.get_current_context(silent=True)
    options = context.find_object(Options) if context is not None else None
    try:
        # This is inside the try block because Ctrl-C may arrive while asyncio loads.
        run_coroutine = (options and options.run_coroutine) or asyncio.run
        return run_coroutine(work)  # type: ignore[no-any-return]
    except HoldfastError as error:
        if isinstance(error, admin_failures.UnansweredError):  # no node saw the request, so exit with 1
            message = error.message
            if isinstance(error, admin_failures.UnreachableError):
                message += " Use --endpoints HOST:PORT[,...] to choose other nodes"
            raise CommandError(message) from None
        text = explain(error)
        if next_step and error.outcome is Outcome.REFUSED and error.reason is not Reason.NO_QUORUM:
            text += f"\nNext: {next_step}"
        elif if_unknown and error.outcome is Outcome.UNKNOWN:
            text += f"\nNext: {if_unknown}"
        raise CommandError(text, exit_code_of(error), error) from None
    except KeyboardInterrupt:
        if continues:
            raise InterruptedCommandError(f"interrupted: {continues}", EXIT_UNKNOWN) from None
        if writes:
            advice = f"\nNext: {if_unknown}" if if_unknown else ""
            raise InterruptedCommandError(
                f"interrupted: the change may have been applied{advice}", EXIT_UNKNOWN
            ) from None
        raise InterruptedCommandError("interrupted") from None
    finally:
        work.close()  # if it never ran, Python would print a warning


def print_staleness(ages_ms: Iterable[int | None]) -> None:
    """Prints how stale a mirror's responses may be.

    An age of 0 means that the primary responded, and None or 2^32 - 1 means that the age is unknown.
    """
    ages = set(ages_ms)
    if ages & {None, 2**32 - 1}:
        note("this cluster is not the primary, and may lack any number of changes")
    elif age_ms := max(filter(None, ages), default=0):
        note(f"this is a mirror: the answer may be up to {age_ms} ms old")


def note(text: str) -> None:
    """Prints progress, an explanation or a hint to stderr, with secrets redacted."""
    click.echo(redact(text, guess=False), err=True)
