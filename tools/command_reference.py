"""Write the command-line reference from the parsers.

`python tools/command_reference.py` rewrites the parts of the page between `BEGIN` and `END`, and
gives each command a section. The text after such a part is written by hand, and is kept. With
`--check` it writes nothing, and fails if the page is out of date.

The page says each thing once. An option is described where it first appears, and a command that has
a guide leaves its long explanations to that guide and to `--help`.
"""

from __future__ import annotations

import argparse
import re
import sys
import textwrap
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

from quorate.cli.main import COMMANDS, GROUPS
from quorate.cli.options import add_connection

PAGE: Final = Path(__file__).parents[1] / "docs/reference/command-line.md"
COMMAND: Final = "python tools/command_reference.py"
BEGIN: Final = "<!-- generated -->"
END: Final = "<!-- end -->"
TITLE: Final = "# The command line"
SHARED: Final = "## Options and exit codes of all commands"
DEFAULT: Final = re.compile(r" ?\(default: ([^()]*)\)$")
OBVIOUS: Final = re.compile(
    r"(the|a) (\w+|\w+'s (id|name|number|directory)|access key|(file|directory) to [\w ]+)"
)
EXIT_CODE: Final = re.compile(r"[Ee]xits? (with|code)")
REMARK_WORDS_MAX: Final = 20
"""Of a command with a guide, the page keeps the summary, exit codes, and remarks of this length."""
GUIDES: Final = {
    "status": "[data health](../how-to/health.md)",
    "gossip": "[gossip](../how-to/members.md)",
    "ring": "[data placement](../how-to/ring.md)",
    "copies": "[replication](../how-to/ring.md#the-number-of-copies)",
    "monitoring": "[monitoring](../how-to/production.md#4-monitor-it)",
    "map": "[maps](../how-to/maps.md) and [map backups](../how-to/snapshots.md)",
    "files": "[files](../how-to/files.md)",
    "mount": "[mounts](../how-to/mount.md)",
    "sql": "[databases](../how-to/database.md)",
    "database": "[databases](../how-to/database.md)",
    "topic": "[topics](../how-to/streams.md)",
    "worker": "[workers](../how-to/tasks.md#run-workers)",
    "task": "[tasks](../how-to/tasks.md)",
    "transaction": "[transaction workers](../how-to/transaction-workers.md)",
    "certs": "[certificates](../how-to/certificates.md)",
    "backup": "[backups](../how-to/backup.md)",
    "snapshot": "[snapshots](../how-to/snapshots.md)",
    "migrate": "[migration](../how-to/migrate.md)",
    "owner": "[handovers](../how-to/handover.md)",
    "recover": "[recovery](../how-to/recovery.md#recover-from-a-lost-majority)",
    "sort": "[sorting](../how-to/sort.md)",
    "sort-check": "[the output of a sort](../how-to/sort.md#the-output)",
    "cap": "[network partitions](../how-to/cap.md)",
    "simulate": "[simulation](../how-to/simulate.md)",
}
ONLY_NAMED: Final = {
    "serve": (r"--(?!config\b)", "These options override the [settings](configuration.md)"),
    "migrate": (r"--(source|target)-tls-", "Each side has its own TLS options"),
}
"""By command: a pattern for options that are described elsewhere, and the words that list them."""
CODE: Final = re.compile(
    r"""`[^`]*`
    | docs/\S+\.md
    | (?<![\w-])--?[a-zA-Z][\w-]*  # an option
    | \$?[A-Z]+_[A-Z_]+  # a variable
    | [^\s`(]*(?:://|[][*<])[^\s`]*?(?:\.\.\.)?(?=[,.;:)]?(?:\s|$))  # a URL, or Markdown's syntax
    """,
    re.VERBOSE,
)


class Argument(NamedTuple):
    """An option or a positional argument, as Markdown."""

    names: str
    default: str
    meaning: str

    @property
    def flag(self) -> str:
        """The first name of an option. It is empty for a positional argument."""
        return found[0] if (found := re.match(r"`-[^`]*`", self.names)) else ""

    def item(self, scope: str = "all") -> str:
        """Return its item in a list. `scope` says which subcommands have it."""
        where = "" if scope == "all" else f" ({scope})"
        default = f" (default: {self.default})" if self.default else ""
        return f"- {self.names}{where}: {self.meaning}{default}"


def main() -> int:
    """Write the page, or check it."""
    old = PAGE.read_text(encoding="utf-8")
    new = updated(old)
    if "--check" not in sys.argv:
        PAGE.write_text(new, encoding="utf-8")
    elif new != old:
        print(f"{PAGE.name}: out of date, run `.venv/bin/{COMMAND}`")
        return 1
    return 0


def updated(page: str) -> str:
    """Return the page with new generated parts. Exits if that would drop hand-written text."""
    by_hand = re.sub(f"{BEGIN}.*?{END}", "", page, flags=re.DOTALL)
    before, *pieces = re.split(r"^(##? .*)$", by_hand, flags=re.MULTILINE)
    notes: dict[str, str] = defaultdict(str, {TITLE: before})
    for heading, note in zip(pieces[::2], pieces[1::2], strict=True):
        notes[heading] += note
    sections = [
        "\n\n".join([heading, BEGIN, *filter(None, parts), END, notes.pop(heading, "").strip()])
        for heading, parts in _sections()
    ]
    if unknown := [heading for heading, note in notes.items() if note.strip()]:
        sys.exit(f"{PAGE.name}: {', '.join(unknown)} is no command: move or delete its text")
    return "\n\n".join(map(str.strip, sections)) + "\n"


def _sections() -> Iterator[tuple[str, Iterable[str]]]:
    links = [
        f"- {purpose}: {', '.join(f'[{name}](#quorate-{name})' for name in group)}"
        for purpose, group in GROUPS.items()
    ]
    yield TITLE, ["    quorate COMMAND [OPTION...]", "\n".join(links)]
    connection = argparse.ArgumentParser()
    add_connection(connection)
    shared = list(_arguments(connection))
    yield SHARED, ["\n".join(each.item() for each in shared)]
    places = dict.fromkeys(shared, "[Shared options](#options-and-exit-codes-of-all-commands)")
    for name, (module, _) in COMMANDS.items():
        yield f"## `quorate {name}`", list(_command(import_module(module).build_parser(), places))


def _command(parser: argparse.ArgumentParser, places: dict[Argument, str]) -> Iterator[str]:
    """Yield the paragraphs of a command. `places` links to the options described earlier."""
    command = parser.prog.removeprefix("quorate ")
    if (usage := _usage(parser)) not in (parser.prog, f"{parser.prog} COMMAND"):
        yield f"    {usage}"
    guide = GUIDES.get(command, "")
    if guide:
        yield f"{_wrapped(_summary(parser))}\nSee {guide}."
    else:
        for paragraph in (parser.description or "").strip().split("\n\n"):
            has_columns = "  " in paragraph
            yield textwrap.indent(paragraph, "    ") if has_columns else _markdown(paragraph)
    inner = _subcommands(parser)
    users: dict[Argument, list[str]] = defaultdict(list)
    for name, each in {parser.prog: parser, **inner}.items():
        for argument in _arguments(each):
            users[argument].append(f"`{name}`")
    own = [each for each in users if each not in places]
    subcommands = [f"`{name}`" for name in inner]
    pattern, introduction = ONLY_NAMED.get(command, ("(?!)", ""))
    named = [each for each in own if re.match(f"`{pattern}", each.flag)]

    def only_of(name: str) -> list[str]:
        return [each.item() for each in own if users[each] == [f"`{name}`"] and each not in named]

    yield "\n".join(only_of(parser.prog))
    if named:
        yield _wrapped(f"{introduction}: {', '.join(each.flag for each in named)}.")
    if inner and only_of(parser.prog):
        yield "Subcommands:"
    lines = []
    for name, each in inner.items():
        about = _summary(each) if guide else _markdown(each.description or "")
        usage = _usage(each).removeprefix(f"{parser.prog} ")
        lines.append(f"- **`{usage}`**: {' '.join(about.split())}")
        lines += [f"    {item}" for item in only_of(name)]
    yield "\n".join(lines)
    yield from _common({e: _some_of(users[e], subcommands) for e in own if len(users[e]) > 1})
    earlier = {each: names for each, names in users.items() if each not in own}
    yield "\n".join(_repeated(earlier, subcommands, places))
    link = f"As for [`{parser.prog}`](#{parser.prog.replace(' ', '-')})"
    places.update({each: link for each in own if each.flag})


def _summary(parser: argparse.ArgumentParser) -> str:
    """Return a command's description without its long explanations."""
    summary, _, rest = (parser.description or "").strip().partition("\n\n")
    remarks = re.split(r"(?<=\.)\s+", rest)
    if len(rest.split()) > REMARK_WORDS_MAX:
        remarks = [each for each in remarks if EXIT_CODE.search(each)]
    return _markdown(" ".join([summary, *remarks]).strip())


def _wrapped(text: str) -> str:
    return textwrap.fill(text, 130, break_long_words=False, break_on_hyphens=False)


def _common(scopes: Mapping[Argument, str]) -> Iterator[str]:
    """Yield the lists of arguments that several subcommands have. `scopes` names those."""
    counts = Counter(scopes.values())
    listed_apart = [scope for scope, count in counts.items() if count > 2 and scope != "all"]
    for scope in listed_apart:
        yield f"For {scope}:"
        yield "\n".join(each.item() for each in scopes if scopes[each] == scope)
    if others := [each.item(scope) for each, scope in scopes.items() if scope not in listed_apart]:
        yield "Common arguments:"
        yield "\n".join(others)


def _repeated(
    users: Mapping[Argument, list[str]], subcommands: Sequence[str], places: Mapping[Argument, str]
) -> Iterator[str]:
    """Yield a sentence for each place that explains some of these options."""
    flags: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for argument, names in users.items():
        for name in names:
            flags[places[argument]][name].append(argument.flag)
    for place, by_user in flags.items():
        every = [each.flag for each, where in places.items() if where == place]
        scopes: dict[str, list[str]] = defaultdict(list)
        for name, some in by_user.items():
            scopes[_some_of(some, every)].append(name)
        lists = (some + _where(names, subcommands) for some, names in scopes.items())
        yield f"{place}: {'; '.join(lists)}."


def _where(names: Sequence[str], subcommands: Sequence[str]) -> str:
    """Return a remark on which subcommands are meant, unless all are."""
    scope = _some_of(names, subcommands) if subcommands else "all"
    return "" if scope == "all" else f" (for {scope})".replace("for all but", "except for")


def _some_of(names: Sequence[str], every: Sequence[str]) -> str:
    """Return a list of names, or of the exceptions if that is much shorter."""
    others = [name for name in every if name not in names]
    if len(others) * 2 >= len(names):
        return ", ".join(names)
    return f"all but {', '.join(others)}" if others else "all"


def _actions(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    every = parser._actions  # noqa: SLF001  it has no public name
    return [each for each in every if each.help != argparse.SUPPRESS and each.dest != "help"]


def _subcommands(parser: argparse.ArgumentParser) -> Mapping[str, argparse.ArgumentParser]:
    choices = (each.choices for each in _actions(parser))
    found = next((each for each in choices if isinstance(each, Mapping)), {})
    # A former name is another key for the same parser.
    return {name: each for name, each in found.items() if each.prog.endswith(f" {name}")}


def _usage(parser: argparse.ArgumentParser) -> str:
    """Return a usage line with the required arguments. Argparse's varies with the terminal."""
    if parser.usage:
        return parser.usage.replace(" [OPTION...]", "")
    actions = _actions(parser)
    words = [_value(each) for each in actions if not each.option_strings]
    options = [each for each in actions if each.option_strings]
    words += [f"{each.option_strings[0]} {_value(each)}" for each in options if each.required]
    return " ".join([parser.prog, *words])


def _value(action: argparse.Action) -> str:
    """Return the placeholder of an argument's value, such as `[PATH...]`."""
    name = str(action.metavar or action.dest.upper())
    if isinstance(action.choices, Mapping):
        return name if action.required else f"[{name}]"
    if action.choices and not action.option_strings and len(choices := [*action.choices]) == 1:
        name = choices[0]
    forms = {0: "", "?": f"[{name}]", "*": f"[{name}...]", "+": f"{name}..."}
    return forms.get(action.nargs, name)


def _arguments(parser: argparse.ArgumentParser) -> Iterator[Argument]:
    """Yield the options, and the positional arguments whose help says more than their names."""
    for action in _actions(parser):
        if isinstance(action.choices, Mapping) or not action.help:
            continue
        if not action.option_strings and OBVIOUS.fullmatch(action.help) and not action.choices:
            continue
        meaning = action.help.removesuffix(" (default: %(default)s)") % vars(action)
        default = ""
        if stated := DEFAULT.search(meaning):
            meaning, default = meaning[: stated.start()], stated[1]
        elif action.nargs != 0 and action.default not in (None, 0, [], [""], argparse.SUPPRESS):
            default = str(action.default).removesuffix(".0")
        meaning = _markdown(meaning) or "optional"
        choices = f"`{'|'.join(action.choices)}`" if action.choices else ""
        if action.option_strings:
            flags = ", ".join(f"`{each}`" for each in action.option_strings)
            names = f"{flags} {choices or _markdown(_value(action))}".strip()
        else:
            names = f"`{_value(action).strip('[].')}`"
            meaning += f" ({choices})" if choices not in ("", names) else ""
        yield Argument(names, _markdown(default), meaning)


def _markdown(text: str) -> str:
    """Return a help text with backticks around code, and with links to the pages that it names."""

    def marked(found: re.Match[str]) -> str:
        word = found[0]
        if word.startswith("docs/"):
            title = (PAGE.parents[2] / word).read_text(encoding="utf-8").partition("\n")[0]
            return (
                f"[{title.removeprefix('# ').partition(':')[0]}](../{word.removeprefix('docs/')})"
            )
        return word if word.startswith("`") else f"`{word}`"

    return CODE.sub(marked, text)


if __name__ == "__main__":
    sys.exit(main())
