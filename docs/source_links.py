"""An mdBook preprocessor. The website has only the manual, so a link to any other file becomes that file's path."""

import json
import posixpath
import re
import sys
from typing import Any

RELATIVE_LINK = re.compile(r"\[([^\[\]]+)\]\((\.\./[^)#\s]*)[^)\s]*\)")
CONTENTS_LINK = re.compile(r"\[([^\[\]]+)\]\(SUMMARY\.md\)")


def rewrite(page: str, text: str) -> str:
    def replace(link: re.Match[str]) -> str:
        label, target = link.groups()
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), target))

        if path.startswith("docs/"):
            return link[0]
        return label if path in label else f"{label} (`{path}` in the source tree)"

    # The table of contents is the website's sidebar, and has no page of its own.
    return RELATIVE_LINK.sub(replace, CONTENTS_LINK.sub(r"\1", text))


def visit(item: dict[str, Any]) -> dict[str, Any]:
    if chapter := item.get("Chapter"):
        chapter["content"] = rewrite(chapter["path"], chapter["content"])
    return item


# mdBook first asks with arguments whether its renderer is supported.
if len(sys.argv) == 1:
    _context, book = json.load(sys.stdin, object_hook=visit)
    json.dump(book, sys.stdout)
