"""`holdfast completion bash|zsh|fish`: prints click's completion script for a shell.

On Tab the script runs `holdfast` with the words typed so far, which prints the possible next words.
"""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

from holdfast_cli.commands import CommandError, Options, subcommand

EXAMPLES = """
# bash: for this terminal only, or permanently
$ eval "$(holdfast completion bash)"
$ holdfast completion bash > ~/.local/share/bash-completion/completions/holdfast

# zsh: a file in a directory of $fpath, read by compinit
$ holdfast completion zsh > ~/.zfunc/_holdfast

# fish
$ holdfast completion fish > ~/.config/fish/completions/holdfast.fish
"""

# The environment variable with which the script asks for completions. click derives it from the program's
# name.
VARIABLE = "_HOLDFAST_COMPLETE"

INSTALL = {
    "bash": (
        'for this terminal: eval "$(holdfast completion bash)"',
        "permanently: holdfast completion bash > ~/.local/share/bash-completion/completions/holdfast",
        "(needs bash 4.4 or newer and the package bash-completion; or put the eval into ~/.bashrc)",
    ),
    "zsh": (
        'for this terminal: eval "$(holdfast completion zsh)"',
        "permanently: holdfast completion zsh > ~/.zfunc/_holdfast",
        "(with `fpath+=~/.zfunc` before `autoload -Uz compinit && compinit` in ~/.zshrc)",
    ),
    "fish": (
        "for this terminal: holdfast completion fish | source",
        "permanently: holdfast completion fish > ~/.config/fish/completions/holdfast.fish",
    ),
}


def register(root: click.Group) -> None:
    subcommand(root, "completion", EXAMPLES)(completion)


@click.argument("shell", type=click.Choice(list(INSTALL)))
@click.pass_context
def completion(ctx: click.Context, _options: Options, shell: str) -> None:
    """Prints the completion script for a shell.

    The first lines of the script explain how to install it.
    """
    kind = get_completion_class(shell)
    if kind is None:
        raise CommandError(f"this version of click has no completion for {shell}; upgrade click")
    script = kind(ctx.find_root().command, {}, "holdfast", VARIABLE).source()
    lines = [f"# holdfast: completion for {shell}", *(f"# {line}" for line in INSTALL[shell])]
    if shell == "zsh":  # zsh reads the tag from the first line
        lines.insert(0, "#compdef holdfast")
        script = script.removeprefix("#compdef holdfast\n")
    click.echo("\n".join([*lines, script.strip()]))
