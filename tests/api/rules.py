"""Decides which differences between two listings can break a program."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

# The paths of the types that a program can use, but not name, contain this.
UNNAMED = "::_::"
PATH = re.compile(r"\w+(?:::\w+)+")
HEADER = re.compile(r'(?:(?:const|async|unsafe|extern "\w+") )*(\w+) ([\w:]*\w)')
MEMBER = re.compile(r'(?:(?:const|async|unsafe|extern "\w+") )*(?:fn|const|type|field|variant) [\w.]+')


@dataclass
class Item:
    kind: str
    path: str
    header: str
    members: list[str] = field(default_factory=list)

    def has_constructor(self) -> bool:
        """Returns whether a program can get a value without writing a literal that lists every field."""
        constructor = re.compile(rf"(const )?fn \w+(<.*?>)?\((?![&' \w]*\bself\b).*\) -> {self.path}(<.*?>)?( where .*| in impl.*)?")
        return any(re.match(r"impl(<.*?>)? Default\b", line) or constructor.fullmatch(line) for line in self.members)


class Listing:
    """A parsed listing."""

    def __init__(self, text: str) -> None:
        self.items: list[Item] = []
        for line in text.splitlines():
            if not line.startswith(" "):
                header = HEADER.match(line)
                assert header, f"not the first line of an item: {line}"
                self.items.append(Item(header[1], header[2], line))
            elif traits := re.fullmatch(r" +impl ([\w:]+(?: \+ [\w:]+)*)", line):
                self.items[-1].members += [f"impl {name}" for name in traits[1].split(" + ")]
            else:
                self.items[-1].members.append(line.strip())
        self.aliases = {item.path: item.header.partition(" = ")[2] for item in self.items if item.kind == "use"}
        self.by_path: dict[str, list[Item]] = {}
        for item in self.items:
            if item.kind != "use":
                self.by_path.setdefault(item.path, []).append(item)


def member_name(line: str) -> str:
    """Returns the part of a member's line that identifies it, such as `fn start` or `impl Clone`."""
    name = MEMBER.match(line)
    return " ".join(name[0].split()[-2:]) if name else line


def without_modules(line: str) -> str:
    """Returns the line with only the last part of each path."""
    return PATH.sub(lambda path: path[0].rpartition("::")[2], line)


def is_kept(line: str, lines: list[str]) -> bool:
    """Returns whether a released line is among today's. A function may become `const`."""
    return line in lines or f"const {line}" in lines


class Comparison:
    """Matches the items of a released listing with today's."""

    def __init__(self, released: Listing, today: Listing) -> None:
        self.released, self.today = released, today
        # Today's name for each path. A type without a public path may be renamed, so it is recognized by where it is used.
        self.names = dict(today.aliases)
        for old in released.items:
            if new := self.counterpart(old):
                self.match_unnamed_types(old, new)

    def resolve(self, path: str) -> str:
        return self.names.get(path, path)

    def translate(self, line: str) -> str:
        return PATH.sub(lambda path: self.resolve(path[0]), line)

    def counterpart(self, old: Item) -> Item | None:
        return next((item for item in self.today.by_path.get(self.resolve(old.path), []) if item.kind == old.kind), None)

    def match_unnamed_types(self, old: Item, new: Item) -> None:
        for line in (line for line in [old.header, *old.members] if UNNAMED in line):
            lines = [new.header, *new.members]
            # A type that has been exported keeps its name, which tells lines of the same shape apart.
            namesakes = [other for other in lines if without_modules(other) == without_modules(line)]
            for other in [line] if line in new.members else namesakes or lines:
                if PATH.sub("", line) == PATH.sub("", other):
                    for path, name in zip(PATH.findall(line), PATH.findall(other), strict=False):
                        if UNNAMED in path:
                            self.names.setdefault(path, name)

    def breaks(self) -> Iterator[str]:
        for old in self.released.items:
            exists = old.path in self.names or old.path in self.today.by_path
            if old.kind == "use":
                target = self.resolve(self.released.aliases[old.path])
                if self.resolve(old.path) != target:
                    yield f"{old.path} no longer names {target}" if exists else f"{old.path} is gone"
            elif new := self.counterpart(old):
                if not is_kept(self.translate(old.header), [new.header]):
                    yield f"{old.path} has changed from `{old.header}` to `{new.header}`"
                yield from self.member_breaks(old, new)
            else:
                yield f"{old.path} is no longer a {old.kind}" if exists else f"{old.path} is gone"

    def member_breaks(self, old: Item, new: Item) -> Iterator[str]:
        for line in old.members:
            if is_kept(self.translate(line), new.members) or line.startswith("requires "):
                continue
            name = member_name(line)
            if line == "exhaustive":
                yield f"{old.path} has gained a private field or #[non_exhaustive]"
            elif changed := next((member for member in new.members if member_name(member) == name), None):
                yield f"{old.path} has changed `{line}` to `{changed}`"
            else:
                yield f"{old.path} has lost `{name}`"
        known = {member_name(line) for line in old.members}
        is_exhaustive = "exhaustive" in old.members
        for name in (name for name in map(member_name, new.members) if name not in known):
            if name.startswith("variant ") and is_exhaustive:
                yield f"{old.path} is exhaustive and has gained `{name}`"
            elif name.startswith("field ") and is_exhaustive and old.kind == "struct" and not old.has_constructor():
                yield f"{old.path} has no default or constructor and has gained `{name}`"
            elif name.startswith("requires "):
                yield f"{old.path} now {name} of its implementations"


def breaks(released: Listing, today: Listing) -> list[str]:
    """Returns a sentence for each change that can break a program written for `released`."""
    return list(Comparison(released, today).breaks())
