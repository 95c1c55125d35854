"""Turns rustdoc's JSON into a listing of public items. tests/api/README.md describes the listing."""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

Json = Any

# rustdoc's JSON is not stable, so a format is added here only after it has produced the same listing.
FORMATS = (57,)
STANDARD_CRATES = ("core", "alloc", "std")
# The standard library moves types between private modules, so only its top-level modules and these are printed.
STANDARD_SUBMODULES = ("atomic", "fd", "mpsc", "net", "unix")
PRELUDE = """AsMut AsRef Box Clone Copy Debug Default Drop Eq Extend Fn FnMut FnOnce From FromIterator Future Hash Into IntoIterator
    Iterator Option Ord PartialEq PartialOrd Send Sized String Sync TryFrom Vec"""
# The compiler implements these by looking at private fields. Programs rarely depend on them, unlike on Send and Sync.
IGNORED_TRAITS = ("Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "Unpin", "UnsafeUnpin", "UnwindSafe")


class UnknownFormatError(Exception):
    """rustdoc has written something that this module cannot read."""


class Ref(NamedTuple):
    """An item of one of the listed crates."""

    crate: str
    id: int


def tagged(value: Json) -> tuple[str, Json]:
    """Splits a Rust enum in JSON into its variant and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def enclose(before: str, parts: Iterable[str], after: str = "") -> str:
    """Joins the parts with commas. Returns an empty string if there are none."""
    text = ", ".join(parts)
    return text and before + text + after


class Library:
    """The items that the first of several crates exports, each with the paths through which a program can name it."""

    def __init__(self, files: Iterable[Path]) -> None:
        self.crates: dict[str, Json] = {}
        for file in files:
            crate = json.loads(file.read_text())
            if crate.get("format_version") not in FORMATS:
                raise UnknownFormatError(f"{file.name} has format {crate.get('format_version')}, which is not among {list(FORMATS)}")
            self.crates[crate["index"][str(crate["root"])]["name"]] = crate
        self.definitions = {
            (*summary["path"], summary["kind"]): Ref(name, int(number))
            for name, crate in self.crates.items()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0
        }
        self.paths: dict[Ref, set[str]] = {}
        self.foreign_exports: dict[str, str] = {}
        name, crate = next(iter(self.crates.items()))
        self.export(Ref(name, crate["root"]), name, ())
        self.names = {ref: min(paths, key=lambda path: (path.count("::"), path)) for ref, paths in self.paths.items()}

    def item(self, ref: Ref) -> Json:
        return self.crates[ref.crate]["index"][str(ref.id)]

    def members(self, crate: str, numbers: Iterable[int | None]) -> list[Json]:
        index = self.crates[crate]["index"]
        return [index[str(number)] for number in numbers if str(number) in index]

    def resolve(self, crate: str, number: int | None) -> Ref | None:
        """Returns the item that an ID in `crate` refers to, or None if no listed crate has it."""
        if number is not None and self.crates[crate]["index"].get(str(number), {}).get("crate_id") == 0:
            return Ref(crate, number)
        summary = self.crates[crate]["paths"].get(str(number))
        ref = self.definitions.get((*summary["path"], summary["kind"])) if summary else None
        return ref if ref and str(ref.id) in self.crates[ref.crate]["index"] else None

    def conversions(self, ref: Ref) -> Iterator[Ref]:
        """Yields the impls in other crates whose trait takes this type as an argument. rustdoc lists them only within one crate."""
        for name, crate in self.crates.items():
            for number, item in crate["index"].items():
                block = item["inner"].get("impl")
                if name == ref.crate or not block or block["blanket_impl"] or not block["trait"] or not block["trait"]["args"]:
                    continue
                arguments = block["trait"]["args"].get("angle_bracketed", {}).get("args", [])
                paths = [argument.get("type", {}).get("resolved_path") for argument in arguments if isinstance(argument, dict)]
                is_listed = self.resolve(name, block["for"].get("resolved_path", {}).get("id")) in self.names
                if is_listed and any(path and self.resolve(name, path["id"]) == ref for path in paths):
                    yield Ref(name, int(number))

    def export(self, ref: Ref, path: str, parents: tuple[Ref, ...]) -> None:
        self.paths.setdefault(ref, set()).add(path)
        if "module" in self.item(ref)["inner"]:
            self.export_members(ref, path, parents)

    def export_members(self, ref: Ref, path: str, parents: tuple[Ref, ...]) -> None:
        if ref in parents:
            return
        parents = (*parents, ref)
        inner = tagged(self.item(ref)["inner"])[1]
        for member in self.members(ref.crate, inner.get("items") or inner.get("variants", [])):
            kind, use = tagged(member["inner"])
            if kind != "use":
                if kind not in ("impl", "extern_crate") and not (kind == "module" and use["is_stripped"]):
                    self.export(Ref(ref.crate, member["id"]), f"{path}::{member['name']}", parents)
            elif not (target := self.resolve(ref.crate, use["id"])):
                # Re-exporting a module named `format` also re-exports the standard macro, by accident.
                if (name := self.foreign(ref.crate, use["id"], use["source"])) != "std::format":
                    self.foreign_exports[f"{path}::{use['name']}"] = name
            elif use["is_glob"]:
                self.export_members(target, path, parents)
            else:
                self.export(target, f"{path}::{use['name']}", parents)

    def foreign(self, crate: str, number: int | None, written: str) -> str:
        summary = self.crates[crate]["paths"].get(str(number))
        if not summary:
            return written.rpartition("::")[2]
        first, *modules, name = summary["path"] if summary["path"][1:] else ["", *summary["path"]]
        if first in self.crates:
            return f"{first}::_::{name}"
        if first not in STANDARD_CRATES:
            return "::".join(summary["path"])
        if name in PRELUDE.split() or modules == ["result"]:
            return str(name)
        return "::".join(["std", *modules[:1], *(module for module in modules[1:] if module in STANDARD_SUBMODULES), name])

    def name(self, crate: str, path: Json) -> str:
        """Returns the name under which the listing refers to a type or trait."""
        ref = self.resolve(crate, path["id"])
        if not ref:
            return self.foreign(crate, path["id"], path["path"])
        return self.names.get(ref) or f"{ref.crate}::_::{self.item(ref)['name']}"

    def text(self) -> str:
        """Returns the listing."""
        blocks = [(path, f"use {path} = {target}") for path, target in self.foreign_exports.items()]
        for ref, name in self.names.items():
            header, *members = Printer(self, ref).lines()
            blocks.append((name, "\n    ".join([header, *members])))
            blocks.extend((path, f"use {path} = {name}") for path in self.paths.get(ref, set()) - {name})
        return "".join(f"{block}\n" for _, block in sorted(blocks))


class Printer:
    """Describes one item. Parameters lose their names, because renaming one breaks no program."""

    def __init__(self, library: Library, ref: Ref) -> None:
        self.library, self.ref, self.crate, self.item = library, ref, ref.crate, library.item(ref)
        self.path = library.names[ref]
        self.parameters: dict[str, str] = {}
        self.self_type = "Self"

    def members(self, numbers: Iterable[int | None]) -> list[Json]:
        return self.library.members(self.crate, numbers)

    def lines(self) -> Iterator[str]:
        kind, inner = tagged(self.item["inner"])
        match kind:
            case "module":
                yield f"mod {self.path}"
            case "macro" | "variant":
                yield f"{kind} {self.path}"
            case "function":
                yield self.function(self.path, inner)
            case "constant":
                yield f"const {self.path}: {self.type(inner['type'])}"
            case "static":
                yield f"static {self.path}: {'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "type_alias":
                parameters, bounds = self.generics(inner["generics"])
                yield f"type {self.path}{parameters} = {self.type(inner['type'])}{bounds}"
            case "struct" | "enum":
                yield from self.data_type(kind, inner)
            case "trait":
                yield from self.trait(inner)
            case _:
                raise UnknownFormatError(f"{self.path} is an unknown kind of item: {kind}")

    def data_type(self, kind: str, inner: Json) -> Iterator[str]:
        yield f"{kind} {self.path}{''.join(self.generics(inner['generics']))}"
        self.self_type = self.path + enclose("<", self.parameters.values(), ">")
        if kind == "enum":
            is_complete = not inner["has_stripped_variants"]
            members = sorted(line for variant in self.members(inner["variants"]) for line in self.variant(variant))
        else:
            shape, content = tagged(inner["kind"])
            is_complete = None not in content if shape == "tuple" else shape == "unit" or not content["has_stripped_fields"]
            fields = content["fields"] if shape == "plain" else content or []
            members = [f"field {field}" for field in self.fields(fields)] + ["unit"] * (shape == "unit")
        if is_complete and "non_exhaustive" not in self.item["attrs"]:
            yield "exhaustive"
        yield from members
        yield from self.impls(inner["impls"])

    def fields(self, numbers: Iterable[int | None]) -> list[str]:
        return sorted(f"{field['name']}: {self.type(field['inner']['struct_field'])}" for field in self.members(numbers))

    def variant(self, item: Json) -> Iterator[str]:
        name, inner = f"variant {item['name']}", item["inner"]["variant"]
        shape, content = tagged(inner["kind"])
        numbers = content["fields"] if shape == "struct" else content or []
        if "non_exhaustive" in item["attrs"]:
            yield f"{name} {{ .. }}"
            yield from (f"field {item['name']}.{field}" for field in self.fields(numbers))
        elif shape == "struct":
            yield f"{name} {{ {', '.join(self.fields(numbers))} }}"
        elif shape == "tuple":
            yield f"{name}({', '.join(self.type(field['inner']['struct_field']) for field in self.members(numbers))})"
        else:
            yield f"{name} = {inner['discriminant']['value']}" if inner["discriminant"] else name

    def trait(self, inner: Json) -> Iterator[str]:
        parameters, bounds = self.generics(inner["generics"])
        supertraits = self.bounds(inner["bounds"])
        yield f"{'unsafe ' * inner['is_unsafe']}trait {self.path}{parameters}{supertraits and ': '}{supertraits}{bounds}"
        if inner["is_dyn_compatible"]:
            yield "dyn compatible"
        for member in sorted(self.members(inner["items"]), key=lambda member: member["name"]):
            yield self.associated(member)
            kind, content = tagged(member["inner"])
            if not content[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]:
                yield f"requires {member['name']}"
        yield from self.impls(inner["implementations"], is_of_trait=True)

    def impls(self, numbers: list[int], is_of_trait: bool = False) -> list[str]:
        lines: list[str] = []
        plain_traits = []
        blocks = [(self.ref.crate, member) for member in self.members(numbers)]
        blocks += [(ref.crate, self.library.item(ref)) for ref in self.library.conversions(self.ref)]
        for crate, item in blocks:
            self.crate, block = crate, item["inner"]["impl"]
            if block["blanket_impl"] or block["is_negative"]:
                continue
            if block["trait"] and block["trait"]["path"].rpartition("::")[2] in IGNORED_TRAITS:
                continue
            # The implementations for the listed types appear under those types.
            if is_of_trait and self.library.resolve(self.crate, block["for"].get("resolved_path", {}).get("id")):
                continue
            self.parameters = {}
            parameters, bounds = self.generics(block["generics"])
            self.self_type = self.type(block["for"])
            members = self.members(block["items"])
            target = "" if self.self_type == self.path else f" for {self.self_type}"
            if not block["trait"]:
                context = f" in impl{parameters}{target}{bounds}" if parameters or target else ""
                lines.extend(self.associated(member) + context for member in members if member["visibility"] == "public")
                continue
            trait = self.reference(block["trait"])
            types = enclose(" { ", sorted(self.associated(member) for member in members if "assoc_type" in member["inner"]), " }")
            if parameters or target or types or "<" in trait:
                lines.append(f"impl{parameters} {trait}{target}{bounds}{types}")
            else:
                plain_traits.append(trait)
        return sorted(lines) + [f"impl {' + '.join(sorted(plain_traits))}"] * bool(plain_traits)

    def associated(self, item: Json) -> str:
        kind, inner = tagged(item["inner"])
        if kind == "function":
            return self.function(item["name"], inner)
        if kind == "assoc_const":
            return f"const {item['name']}: {self.type(inner['type'])}"
        bounds = self.bounds(inner["bounds"])
        return f"type {item['name']}{bounds and ': '}{bounds}" + (f" = {self.type(inner['type'])}" if inner["type"] else "")

    def function(self, name: str, inner: Json) -> str:
        outer = dict(self.parameters)
        parameters, bounds = self.generics(inner["generics"])
        text = f"{self.qualifiers(inner['header'])}fn {name}{parameters}{self.signature(inner['sig'])}{bounds}"
        self.parameters = outer
        return text

    @staticmethod
    def qualifiers(header: Json) -> str:
        words = [word for word in ("const", "async", "unsafe") if header[f"is_{word}"]]
        abi = tagged(header["abi"])[0]
        return "".join(f"{word} " for word in words + [f'extern "{abi}"'] * (abi != "Rust"))

    def signature(self, signature: Json) -> str:
        inputs = []
        for name, declared in signature["inputs"]:
            text = self.type(declared)
            if name == "self":
                prefix, _, rest = text.partition(self.self_type)
                text = f"self: {text}" if rest else f"{prefix}self"
            inputs.append(text)
        return f"({', '.join(inputs)}){self.output(signature['output'])}"

    def output(self, output: Json) -> str:
        return f" -> {self.type(output)}" if output else ""

    def generics(self, generics: Json) -> tuple[str, str]:
        """Returns the parameter list and the `where` clause, which has all bounds wherever they were written."""
        parameters = self.declare(generics["params"])
        declared, bounds = [], []
        for parameter in parameters:
            name, (kind, inner) = self.parameters[parameter["name"]], tagged(parameter["kind"])
            if kind == "lifetime":
                bounds += [(name, self.lifetime(other)) for other in inner["outlives"]]
            elif kind == "const":
                name = f"const {name}: {self.type(inner['type'])}"
            else:
                bounds += [(name, self.bound(bound)) for bound in inner["bounds"]]
                name += f" = {self.type(inner['default'])}" if inner["default"] else ""
            declared.append(name)
        for kind, inner in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                subject = self.binder(inner["generic_params"]) + self.type(inner["type"])
                bounds += [(subject, self.bound(bound)) for bound in inner["bounds"]]
            elif kind == "lifetime_predicate":
                bounds += [(self.lifetime(inner["lifetime"]), self.lifetime(other)) for other in inner["outlives"]]
            else:
                raise UnknownFormatError(f"{self.path} has an unknown kind of predicate: {kind}")
        grouped: dict[str, list[str]] = {}
        for subject, bound in sorted(set(bounds)):
            grouped.setdefault(subject, []).append(bound)
        return enclose("<", declared, ">"), enclose(" where ", (f"{subject}: {' + '.join(own)}" for subject, own in grouped.items()))

    def declare(self, parameters: list[Json]) -> list[Json]:
        """Names generic parameters by position, and returns them without those that stand for `impl Trait`."""
        explicit = [parameter for parameter in parameters if not parameter["kind"].get("type", {}).get("is_synthetic")]
        for name in (parameter["name"] for parameter in explicit):
            count = sum(known.startswith("'") == name.startswith("'") for known in self.parameters)
            self.parameters.setdefault(name, f"'{chr(ord('a') + count)}" if name.startswith("'") else chr(ord("A") + count))
        return explicit

    def binder(self, parameters: list[Json]) -> str:
        return enclose("for<", (self.parameters[parameter["name"]] for parameter in self.declare(parameters)), "> ")

    def lifetime(self, name: str) -> str:
        return self.parameters.get(name, name)

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def bound(self, bound: Json) -> str:
        kind, inner = tagged(bound)
        if kind == "trait_bound":
            modifier = "?" if inner["modifier"] == "maybe" else ""
            return self.binder(inner["generic_params"]) + modifier + self.reference(inner["trait"])
        if kind == "outlives":
            return self.lifetime(inner)
        return f"use<{', '.join(self.lifetime(tagged(captured)[1]) for captured in inner)}>"

    def reference(self, path: Json) -> str:
        return self.library.name(self.crate, path) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, inner['inputs']))}){self.output(inner['output'])}"
        parts = []
        for kind, argument in map(tagged, inner["args"]):
            parts.append(self.type(argument) if kind == "type" else self.lifetime(argument) if kind == "lifetime" else argument["expr"])
        for constraint in inner["constraints"]:
            kind, binding = tagged(constraint["binding"])
            parts.append(constraint["name"] + (f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"))
        return enclose("<", (part for part in parts if part != "'_"), ">")

    def type(self, value: Json) -> str:
        kind, inner = tagged(value)
        match kind:
            case "resolved_path":
                return self.reference(inner)
            case "generic":
                return self.self_type if inner == "Self" else self.parameters.get(inner, str(inner))
            case "primitive":
                return "!" if inner == "never" else str(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {self.parameters.get(inner['len'], inner['len'])}]"
            case "borrowed_ref":
                lifetime = f"{self.lifetime(inner['lifetime'])} " if inner["lifetime"] not in (None, "'_") else ""
                return f"&{lifetime}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = sorted(self.binder(one["generic_params"]) + self.reference(one["trait"]) for one in inner["traits"])
                return "dyn " + " + ".join([*traits, self.lifetime(inner["lifetime"])] if inner["lifetime"] else traits)
            case "function_pointer":
                return f"{self.binder(inner['generic_params'])}{self.qualifiers(inner['header'])}fn{self.signature(inner['sig'])}"
            case "qualified_path":
                return f"<{self.type(inner['self_type'])}>::{inner['name']}{self.arguments(inner['args'])}"
            case _:
                raise UnknownFormatError(f"{self.path} has an unknown kind of type: {kind}")
