"""The fixture `woodward_tree`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Callable

import pytest

from .testing import Tree


@pytest.fixture
def woodward_tree() -> Iterator[Callable[..., Tree]]:
    """Runs a tree for this test: `site = woodward_tree(text)`. The arguments are those of `woodward.testing.Tree`."""
    with ExitStack() as trees:
        yield lambda *args, **more: trees.enter_context(Tree(*args, **more))
