"""The options that commands share, such as `--url` and `--json`, and the format of logs."""

from __future__ import annotations

import argparse
import json
import logging
import re
import sys
import textwrap
from argparse import SUPPRESS
from collections.abc import Iterable
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any, Final, NoReturn, TypeAlias

from quorate.cli.exit_codes import SHORT_HELP
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import without_password

Commands: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"  # noqa: SLF001  it has no public name
DEADLINE_SECONDS: Final = 10.0
UNITS: Final = {"": 0, "K": 10, "M": 20, "G": 30, "T": 40}
OVERRIDABLE: Final = re.compile(r"--(url|user|timeout|tls-\w+|(files|maps)-url|memory|workers)")
"""The options that an alias sets, and its user may set again."""


class _Help(argparse.Action):
    """Prints the help. Other tools mean something else by -h, so a request with it is refused."""

    def __call__(self, parser: Any, _namespace: Any, _values: Any, option: Any = None) -> None:
        if option == "-h" and not parser.has_only("-h"):
            parser.error(SHORT_HELP)
        parser.print_help()
        parser.exit()


class _Once(argparse.Action):
    """Stores a value. A second one would replace it in silence, so it is refused."""

    def __call__(self, parser: Any, namespace: Any, values: Any, _option: Any = None) -> None:
        for name in self.option_strings[:1]:
            if parser.values.setdefault(name, values) != values and not OVERRIDABLE.fullmatch(name):
                parser.error(f"{name} is given twice, with different values: choose one")
        setattr(namespace, self.dest, values)


class _Parser(argparse.ArgumentParser):
    """Drops no argument, and hides the passwords of those that its errors quote."""

    _given: tuple[str, ...] = ()

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings, add_help=False)
        self.values: dict[str, object] = {}
        about = "show this help message and exit"
        self.add_argument("-h", "--help", action=_Help, nargs=0, default=SUPPRESS, help=about)
        # A service's command line overrides its defaults, and must start after an upgrade.
        if self.prog != "quorate serve":
            self.register("action", None, _Once)

    def has_only(self, option: str) -> bool:
        """Return whether nothing but this option was given, apart from those of an alias."""
        return all(
            each == option
            or OVERRIDABLE.fullmatch(each.partition("=")[0])
            or OVERRIDABLE.fullmatch(before)
            for before, each in pairwise(("", *self._given))
        )

    def parse_known_args(self, args: Iterable[str] | None = None, namespace: Any = None) -> Any:
        self._given, self.values = tuple(sys.argv[1:] if args is None else args), {}
        for each in self._given:
            if each.startswith("--no-") and (opposite := each.replace("no-", "", 1)) in self._given:
                self.error(f"{opposite} and {each} contradict each other: choose one")
        return super().parse_known_args(self._given, namespace)

    def parse_known_intermixed_args(
        self, args: Iterable[str] | None = None, namespace: Any = None
    ) -> Any:
        self._given = tuple(sys.argv[1:] if args is None else args)
        return super().parse_known_intermixed_args(self._given, namespace)

    def error(self, message: str) -> NoReturn:
        for before, argument in zip(("", *self._given), self._given, strict=False):
            option, _, value = argument.partition("=")
            if not option.startswith("--"):
                option, value = before, argument
            shown = without_password(value)
            if re.search(r"-(pass(word|wd|phrase)?|secret(-key)?)$", option):
                shown = "..."  # there is no such option, but the value is a secret
            if option.endswith("-user") and "://" not in value:
                shown = value.partition(":")[0]
            if value:
                message = message.replace(value, shown).replace(repr(value), repr(shown))
        super().error(message)


def new_parser(name: str, about: str, *, example: str = "") -> argparse.ArgumentParser:
    """Return the parser of a command; `about` is what its help says, before an example."""
    return _Parser(prog=f"quorate {name}", **_help(about, example))


def add_commands(parser: argparse.ArgumentParser) -> Commands:
    """Let a parser choose between commands; the chosen one is in `arguments.command`."""
    # With `prog`, argparse need not format a help text to find it out.
    return parser.add_subparsers(dest="command", required=True, metavar="COMMAND", prog=parser.prog)


def add_command(
    commands: Commands, name: str, short: str, *, about: str = "", example: str = ""
) -> argparse.ArgumentParser:
    """Add one command; `short` stands in the list, `about` adds to it in its own help."""
    text = f"{short[0].upper()}{short[1:]}.\n\n{about}".strip()
    return commands.add_parser(name, help=short, **_help(text, example))


def add_former_name(commands: Commands, former: str, name: str) -> None:
    """Let a command be called as in an earlier release. No help shows that name."""
    commands.choices[name].set_defaults(command=name)
    commands.choices[former] = commands.choices[name]


def _help(about: str, example: str) -> dict[str, Any]:
    return {
        "description": about,
        "epilog": f"example:\n{textwrap.indent(example, '  ')}" if example else None,
        "formatter_class": argparse.RawDescriptionHelpFormatter,
    }


def add_connection(parser: argparse.ArgumentParser) -> None:
    """Add the options that say where the cluster is, how long to try, and how to print."""
    add_cluster(parser)
    add_timeout(parser)
    add_json(parser)


def add_timeout(parser: argparse.ArgumentParser, what: str = "give up") -> None:
    """Add the option that says how long to try."""
    parser.add_argument(
        "--timeout",
        type=float,
        default=DEADLINE_SECONDS,
        metavar="SECONDS",
        help=f"{what} if no node answers in this time (default: %(default)s)",
    )


def add_cluster(parser: argparse.ArgumentParser) -> None:
    """Add the options that say where the cluster is."""
    parser.add_argument(
        "--url",
        help="quorate://host:port,... or another engine "
        "(default: $QUORATE_URL, or the cluster of `quorate dev`)",
    )
    add_user(parser)
    add_client_tls(parser)


def add_client_tls(parser: argparse.ArgumentParser) -> None:
    """Add the options for mutual TLS, with all settings of the environment as their defaults."""
    add_tls(parser)
    default, names = TlsConfig.of_environment(), TlsConfig.__struct_fields__
    parser.set_defaults(**{f"tls_{name}": getattr(default, name, "") for name in names})


def add_files(parser: argparse.ArgumentParser) -> None:
    """Add the option that says where the bytes of files are."""
    parser.add_argument(
        "--files-url",
        metavar="URL",
        help="where file contents are stored: s3://bucket/prefix, hdfs://host/path or file:PATH "
        "(default: $QUORATE_FILES, or the store's own nodes)",
    )


def add_maps(parser: argparse.ArgumentParser) -> None:
    """Add the option that says where the maps are."""
    parser.add_argument(
        "--maps-url",
        metavar="URL",
        help="where maps are stored: cassandra://host/keyspace or mongodb://host/database "
        "(default: $QUORATE_MAPS, or the store's own nodes)",
    )


def add_user(parser: argparse.ArgumentParser) -> None:
    """Add the option for the login."""
    parser.add_argument(
        "--user",
        metavar="NAME[:PASSWORD]",
        help="log in as this user, if accounts are enabled (default: $QUORATE_USER and "
        "$QUORATE_PASSWORD; prompts for a missing password)",
    )


def add_json(parser: argparse.ArgumentParser) -> None:
    """Add the option for output that programs read."""
    parser.add_argument("--json", action="store_true", help="print JSON")


TLS_FILES: Final = {
    "certificate": "your certificate (PEM), for mutual TLS",
    "key": "the certificate's private key (PEM)",
    "authority": "the certificate authority (CA) that signs the other side's certificate (PEM)",
}


def add_tls(parser: argparse.ArgumentParser, whose: str = "", *, is_client: bool = True) -> None:
    """Add the options for mutual TLS; `whose` is a prefix for commands with two connections."""
    for name, about in TLS_FILES.items():
        variable = f"$QUORATE_TLS_{name.upper()}{' for quorate://' if whose else ''}"
        text = f"{about} (default: {variable})" if is_client else about
        parser.add_argument(f"--{whose}tls-{name}", default="", metavar="FILE", help=text)


def tls_of(arguments: argparse.Namespace, whose: str = "") -> TlsConfig | None:
    """Return the TLS configuration that the options ask for."""
    prefix = f"{whose}tls-".replace("-", "_")
    files = {name: getattr(arguments, prefix + name, "") for name in TlsConfig.__struct_fields__}
    return TlsConfig(**files) if any(files.values()) else None


def client_tls_of(arguments: argparse.Namespace, whose: str = "") -> TlsConfig | None:
    """Return the TLS configuration of a client: each file by its option, or by the environment."""
    given, default = tls_of(arguments, whose), TlsConfig.of_environment()
    if given is None or default is None:
        return given or default
    names = TlsConfig.__struct_fields__
    return TlsConfig(*(getattr(given, name) or getattr(default, name) for name in names))


def count(text: str) -> int:
    """Return the number of an option such as `--limit`, which is at least 1."""
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"expected a number of at least 1, not {text!r}")
    return int(text)


def size(text: str) -> int:
    """Return a size in bytes from text such as 512MiB, 2G or 1073741824."""
    found = re.fullmatch(r"(\d+)\s*([KMGT]?)(?:i?B)?", text, re.IGNORECASE)
    if found is None:
        raise argparse.ArgumentTypeError(
            f"invalid size {text!r}: expected a size such as 512MiB or 2GiB"
        )
    return int(found[1]) << UNITS[found[2].upper()]


class JsonFormatter(logging.Formatter):
    """Formats each log record as a line of JSON."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as JSON."""
        document = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(),
            "level": record.levelname.lower(),
            "logger": record.name,
        }
        # A line of the audit log has its own fields, which need not be decoded a second time.
        document |= getattr(record, "fields", None) or {"message": record.getMessage()}
        if record.exc_info:
            document["error"] = self.formatException(record.exc_info)
        return json.dumps(document)


def configure_logs() -> None:
    """Write logs to standard error: as text on a terminal, otherwise as lines of JSON."""
    handler = logging.StreamHandler(sys.stderr)
    if sys.stderr.isatty():
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)-8s %(message)s"))
    else:
        handler.setFormatter(JsonFormatter())
    logging.basicConfig(level=logging.INFO, handlers=[handler], force=True)
