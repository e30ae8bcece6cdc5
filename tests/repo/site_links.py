"""MkDocs hooks that keep links out of docs/ working on the site, and rank guides first in its search.

Pages link to examples and protos by relative paths, which suits a checkout. The site gets a page below
repository/ for each such file or folder.
"""

from __future__ import annotations

import os
import re
import subprocess
from functools import partial
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
CODE_OR_LINK = re.compile(r"(?ms)^ *(`{3,}).*?^ *\1|`[^`\n]+`|\]\((?!\w+:)(?P<path>[^)#\s]+)")
SEARCH = {
    "repository/": {"exclude": True},
    "internals/": {"boost": 0.2},
    "reference/": {"boost": 0.5},
    "consistency.md": {"boost": 1.5},
}


def on_files(files, config):
    """Rewrites the links of all pages, and adds the pages that they need."""
    pending = [(file, DOCS / file.src_uri) for file in files.documentation_pages()]

    def relink(match, file, source):
        if not match["path"]:
            return match[0]
        target = (source.parent / match["path"]).resolve()
        if target.is_relative_to(DOCS):
            uri = target.relative_to(DOCS).as_posix()
        else:
            uri = f"repository/{target.relative_to(ROOT)}".removesuffix(".md").replace("/.", "/") + ".md"
            if target.is_dir():
                uri = uri.removesuffix(".md") + "/files.md"
            if target.exists() and uri not in files.src_uris:
                page = File.generated(config, uri, content=as_markdown(target))
                files.append(page)
                pending.append((page, target))
        return "](" + os.path.relpath(uri, Path(file.src_uri).parent)

    for file, source in pending:
        file.content_string = CODE_OR_LINK.sub(partial(relink, file=file, source=source), file.content_string)


def as_markdown(path: Path) -> str:
    """Returns a page that shows a file, or that lists the files of a folder."""
    title = f"# `{path.relative_to(ROOT)}`\n\n"
    if path.is_dir():
        names = subprocess.check_output(["git", "ls-files"], cwd=path, text=True).splitlines()
        return title + "".join(f"- [`{name}`]({path.name}/{name})\n" for name in names)
    if path.suffix == ".md":
        return path.read_text()
    return f"{title}````{path.suffix[1:]}\n{path.read_text().rstrip()}\n````\n"


def on_page_markdown(markdown, page, **_):
    for prefix, settings in SEARCH.items():
        if page.file.src_uri.startswith(prefix):
            page.meta["search"] = settings
