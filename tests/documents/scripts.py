"""Shell scripts that run the blocks of a page, with what the page takes for granted.

A line `@ WORDS` stands for the page's block with these words, and `@ *` for all its blocks of `sh`.
A line `@ WORDS > FILE` saves the block. Other lines prepare the next block, or check the last one.
A cluster runs already, so a line `quorate dev` of a page is left out. The ports 76xx become free
ones. `$S3`, `$KAFKA`, `$ETCD1` to `$ETCD3` and `$LIBSQL_URL` are the cluster's gateways.
`$ZOOKEEPER` and `$POSTGRESQL` start the shared servers.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from tests.documents.blocks import Block, block_with, blocks_of

REFERENCE = re.compile(r"^ *@ (.*?)(?: > (\S+))?$", re.MULTILINE)
ADDRESSES = {
    "quorate://127.0.0.1:7400": "$QUORATE_URL",
    "127.0.0.1:9000": "$S3",
    "127.0.0.1:9092": "$KAFKA",
    "127.0.0.1:2379": "$ETCD1",
    "127.0.0.1:2381": "$ETCD2",
    "127.0.0.1:2383": "$ETCD3",
}
FUNCTIONS = """
has() { local all; all=$(cat); echo "$all"; grep -q -- "$1" <<<"$all"; }
eventually() { until eval "$1"; do sleep 0.1; done; }
"""


@dataclass(frozen=True)
class Script:
    page: str
    steps: str = "@ *"
    replaced: dict[str, str] = field(default_factory=dict)
    """Texts of the page that are placeholders, or don't fit a test, and what replaces them."""
    shows: tuple[str, ...] = ()
    """Texts that the output has, at least as often as they stand here."""
    marks: tuple[str, ...] = ("slow",)
    nodes: int = 0
    """The size of a cluster of its own. With 0, it uses the shared one."""
    needs: tuple[str, ...] = ()
    """Programs, or directories of the environment, without which it is skipped."""

    def blocks(self) -> list[Block]:
        return [each for words, _ in REFERENCE.findall(self.steps) for each in self._named(words)]

    def text(self) -> str:
        def expanded(found: re.Match[str]) -> str:
            code = "".join(block.code for block in self._named(found[1]))
            for old, new in {**self.replaced, **ADDRESSES}.items():
                code = code.replace(old, new)
            code = re.sub(r"^quorate dev *(#.*)?\n", "", code, flags=re.MULTILINE)
            return f"cat > {found[2]} <<END\n{code}END" if found[2] else code

        return FUNCTIONS + REFERENCE.sub(expanded, self.steps)

    def _named(self, words: str) -> list[Block]:
        if words == "*":
            return [block for block in blocks_of(self.page) if block.language == "sh"]
        return [block_with(self.page, words)]


SOAK = ("soak",)
SCRIPTS = [
    Script(
        "docs/how-to/backup.md",
        """
        @ backup verify backups
        @ --as shop-of-monday
        @ --timeout 60
        """,
        shows=("hello\n",),
        marks=SOAK,
        nodes=3,
    ),
    Script(
        "docs/how-to/backup.md",
        """
        @ change-key
        @ --for-backups
        quorate backup list vault --key-file new-key
        """,
        shows=("is whole",),
        nodes=1,
    ),
    Script(
        "docs/how-to/backup.md",
        """
        quorate serve --name a --data-dir a --listen 127.0.0.1:7601 --peers a=127.0.0.1:7601 &
        python -m pip install --quiet --no-compile --target packages 's3fs>=2025'
        export PYTHONPATH=packages  # s3fs needs a botocore of its own
        quorate files mkdir backups
        export QUORATE_URL=quorate://127.0.0.1:7601
        @ s3://backups/quorate
        quorate backup verify s3://backups/quorate
        """,
        {"https://s3.example.com": "http://$S3"},
        shows=("is whole",),
        marks=SOAK,
    ),
    Script("docs/how-to/cap.md", shows=("cut in two", '"crossed_seconds"'), marks=SOAK),
    Script(
        "docs/how-to/console.md",
        """
        printf '#!/bin/sh\\necho "$1" > opened' > browser && chmod +x browser
        export BROWSER=$PWD/browser
        @ --open
        eventually 'test -s opened'
        curl -fsS "$(cat opened)" | has '<title>'
        """,
        {"--open": "--open --port 0 --nodes 1 &"},
        marks=SOAK,
        needs=("curl",),
    ),
    Script(
        "docs/how-to/django-to-postgresql.md",
        """
        cp -r "$TREE/tests/documents/bookshop" .
        export DJANGO_SETTINGS_MODULE=bookshop.settings
        echo 'import django.core.management as m; m.execute_from_command_line()' > manage.py
        run() { python manage.py shell -v 0 -c "from bookshop.models import *; $1"; }
        python manage.py makemigrations bookshop && python manage.py migrate
        run 'add_book("Emma"); add_book("Persuasion"); print("before:", habits())'
        @ --output before.json
        psql "postgresql://$POSTGRESQL" -c 'CREATE ROLE bookshop LOGIN' \\
            -c 'CREATE DATABASE bookshop OWNER bookshop' \\
            -c "ALTER DATABASE bookshop SET timezone = 'Asia/Tokyo'"
        server=${POSTGRESQL#*@}
        export DATABASE_URL=postgresql://bookshop@${server%/*}/bookshop
        @ sqlflush
        @ DurationField
        @ shop.load
        @ sqlsequencereset
        @ --output after.json
        run 'print("after:", habits(), "next id:", add_book("Sanditon").pk)'
        """,
        {"pgloader --quiet": 'pgloader --root-dir "$PWD/pgloader" --quiet'},
        shows=("before: (1, 'Persuasion')", "after: (0, 'Emma') next id: 3"),
        nodes=1,
        needs=("pgloader", "psql"),
    ),
    Script(
        "docs/how-to/engines.md",
        """
        ln -s "$TREE/examples"
        @ three_rungs.py memory:
        """,
        {"zookeeper://127.0.0.1:2181": "$ZOOKEEPER"},
        marks=SOAK,
    ),
    Script("docs/how-to/kafka.md", shows=("hello\n",), needs=("kcat",)),
    Script("docs/how-to/etcd-clients.md", shows=("hello\n", "aGVsbG8="), needs=("etcdctl", "curl")),
    Script(
        "docs/how-to/files.md",
        """
        mkdir -p reports old-reports scratch && echo 13 > reports/2025.csv
        quorate files cp -r reports old-reports scratch quorate:
        @ files ls -l reports
        has 13 < backup/2025.csv
        @ files drop
        @ files copies
        @ files trash
        @ files quota
        """,
        {"quorate files restore": "quorate files rm reports/2025.csv\nquorate files restore"},
        shows=("2025.csv",),
        nodes=1,
    ),
    Script("docs/how-to/libsql.md", shows=('"token"',)),
    Script(
        "docs/how-to/libsql.md",
        """
        ln -s "$ENVIRONMENT/node_modules"
        @ createClient > stock.mjs
        node stock.mjs
        """,
        shows=("pears",),
        needs=("node", "node_modules"),
    ),
    Script("docs/how-to/maps.md", shows=('"visits"',), nodes=1),
    Script(
        "docs/how-to/snapshots.md",
        """
        quorate map put users ann 10
        @ map restore
        quorate map get users-of-june ann | has 10
        """,
        nodes=1,
    ),
    Script("docs/how-to/handover.md", "@ quorate owner take", shows=("this store owns",)),
    Script(
        "docs/how-to/maps-functions.md",
        """
        mkdir shop
        @ def take( > shop/stock.py
        sed -i '/^with /,$d' shop/stock.py
        printf 'name = "a"\\ndata_dir = "a"\\nlisten = "127.0.0.1:7601"\\n' > a.toml
        echo 'peers = ["a=127.0.0.1:7601"]' >> a.toml
        export PYTHONPATH=. QUORATE_URL=quorate://127.0.0.1:7601
        @ *
        @ def take( > client.py
        sed 's/"memory:"//; s/", take,/", "shop.stock:take",/' client.py | python
        """,
        {"shop.stock:take\n": "shop.stock:take &\n"},
        shows=("3 7\n",),
    ),
    Script(
        "docs/how-to/migrate.md",
        """
        etcd --listen-client-urls http://127.0.0.1:7601 --log-level error \\
            --advertise-client-urls http://127.0.0.1:7601 \\
            --listen-peer-urls http://127.0.0.1:7602 \\
            --initial-advertise-peer-urls http://127.0.0.1:7602 \\
            --initial-cluster default=http://127.0.0.1:7602 &
        quorate kv put greeting hello --url etcd://127.0.0.1:7601
        @ quorate migrate --handover etcd://
        eventually 'quorate kv get greeting'
        kill $! && wait $!
        """,
        {
            "10.0.0.9:2379": "127.0.0.1:7601",
            "quorate://10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400": "$QUORATE_URL &",
        },
        shows=("hello\n",),
        marks=SOAK,
        nodes=1,
        needs=("etcd",),
    ),
    Script(
        "docs/how-to/migrate.md",
        """
        quorate kv put greeting hello --url "$ZOOKEEPER/moved"
        @ --znodes
        quorate znode get /quorate/moved/greeting
        """,
        {
            "zookeeper://10.0.0.9:2181/app": "$ZOOKEEPER/moved",
            "quorate://10.0.0.1:7400": "$QUORATE_URL",
        },
        shows=("hello\n",),
        marks=SOAK,
        needs=("java",),
    ),
    Script(
        "docs/how-to/mount.md",
        """
        @ quorate mount
        trap 'umount cluster' EXIT
        eventually 'mountpoint -q cluster'
        mkdir cluster/jobs
        printf '#!/bin/sh\\nflock -n cluster/jobs/nightly.lock true || echo held' > nightly-job
        chmod +x nightly-job
        @ flock
        """,
        {"apt install fuse3\n": "", "mount /mnt/cluster": "mount cluster &", "/mnt/": ""},
        shows=("held\n",),
        marks=("root",),
        needs=("fusermount3",),
    ),
    Script(
        "docs/how-to/patroni.md",
        "@ *\nquorate role get patroni | has /service/",
    ),
    Script(
        "docs/how-to/postgresql.md",
        """
        server=${POSTGRESQL#*@} && server=${server%/*}
        psql "postgresql://$POSTGRESQL" -c 'CREATE DATABASE guide' \\
            -c 'CREATE ROLE app LOGIN' -c 'CREATE ROLE reports LOGIN'
        @ CREATE SCHEMA > schema.sql
        psql "postgresql://postgres@$server/guide" -v ON_ERROR_STOP=1 -f schema.sql
        @ quorate lock
        @ GRANT USAGE > rights.sql
        psql "$QUORATE_URL" -v ON_ERROR_STOP=1 -f rights.sql
        quorate queue put mails ben --url "postgresql://reports@$server/guide"
        @ pg_dump
        quorate queue size mails | has 2
        """,
        {
            "db.example.com/shop": "$server/guide",
            # The role has no right to create the schema again.
            '--dbname="$QUORATE_URL"': '--dbname="postgresql://postgres@$server/guide"',
        },
        shows=("only one at a time\n",),
        needs=("psql",),
    ),
    Script(
        "docs/how-to/certificates.md",
        """
        @ --client alice
        @ renew certs a b c
        @ revoke certs alice
        @ --replaced
        """,
        {f"10.0.0.{number}": "localhost" for number in (1, 2, 3)},
        shows=("wrote certs/revoked.pem",) * 3,
    ),
    Script(
        "docs/how-to/production.md",
        """
        @ quorate monitoring
        @ member remove c
        quorate member list | has '^[0-9a-f]* d '
        """,
        {"/etc/": "", "remove c": "remove node4", "10.0.0.4:7400": "127.0.0.1:7601"},
        shows=("alerts.yml",),
        marks=SOAK,
        nodes=4,
    ),
    Script(
        "docs/how-to/recovery.md",
        "@ *\ntest -d data/c/before-recovery-1/wal",
        shows=("hello\n", "hello\n", "before-recovery-1"),
        marks=SOAK,
    ),
    Script(
        "docs/how-to/ring.md",
        """
        quorate sql shop "CREATE TABLE sale(price)"
        @ member drain
        @ quorate copies 5
        quorate copies | has 5
        """,
        {"drain node3\n": "drain node3\neventually 'quorate status | has drained'\n"},
        marks=SOAK,
        nodes=4,
    ),
    Script(
        "docs/how-to/s3.md",
        "@ aws s3 mb\nquorate files ls | has photos",
        marks=SOAK,
        needs=("aws",),
    ),
    Script(
        "docs/how-to/s3.md",
        "quorate user add ann\n@ role add travel\nquorate user list-keys | has ann",
        nodes=1,
    ),
    Script(
        "docs/how-to/simulate.md",
        "@ --seeds 0-99\ntest -s run.txt -a -s run.html",
        {"0-9999": "0-1", "0-99": "0-1"},
        shows=('"violations"',),
        marks=SOAK,
    ),
    Script(
        "docs/how-to/snapshots.md",
        """
        quorate kv put greeting hello
        @ snapshot status
        @ snapshot restore
        @ quorate serve
        """,
        shows=("hello\n",),
        marks=SOAK,
        nodes=3,
    ),
    Script(
        "docs/how-to/sort.md",
        """
        echo c | gzip > access-1.log.gz && printf 'b\\na\\n' > old.log
        @ access-
        tr -d '\\n' < sorted.log | has abc
        quorate sort-generate 1000 big.dat
        @ big.dat
        quorate sort-check sorted.dat
        """,
        {"pip install numpy pyarrow polars\n": ""},
        marks=SOAK,
    ),
    Script(
        "docs/how-to/sql-drivers.md",
        """
        @ DATABASES = > settings.py
        echo 'INSTALLED_APPS = ["django.contrib.contenttypes"]' >> settings.py
        @ MIDDLEWARE = > replica.py
        echo 'MIDDLEWARE = []' | cat - replica.py >> settings.py
        python -m django migrate --settings settings
        quorate sql shop .tables | has django_content_type
        export DJANGO_SETTINGS_MODULE=settings
        python -c 'from django.core import wsgi; wsgi.get_wsgi_application()'
        """,
        nodes=1,
    ),
    Script(
        "docs/how-to/transaction-workers.md",
        """
        cp "$TREE/tests/documents/travel.py" . && python travel.py
        @ worker travel
        parked() { eventually 'quorate transaction list --parked | has trip/1'; }
        parked
        @ check travel
        @ --parked
        test -z "$(quorate transaction list)"
        """,
        {
            "worker travel": "worker travel &",
            " ID": " trip/1",
            " PART": " 1",
            "quorate transaction skip": "parked; quorate transaction skip",
        },
        shows=("the hotel has closed",),
        marks=SOAK,
        nodes=1,
    ),
    Script(
        "docs/how-to/undo.md",
        """
        psql "postgresql://$POSTGRESQL" -c 'CREATE DATABASE undo_page' -c '\\c undo_page' \\
            -c 'CREATE TABLE orders(id int PRIMARY KEY)'
        mkdir shop && url=postgresql+psycopg://${POSTGRESQL%/*}/undo_page
        echo "import sqlalchemy; engine = sqlalchemy.create_engine('$url')" > shop/orders.py
        @ *
        """,
        shows=("orders: installed", "orders: removed"),
        marks=SOAK,
        needs=("psql",),
    ),
    Script(
        "docs/how-to/users.md",
        """
        @ quorate user add root
        export QUORATE_USER=root QUORATE_PASSWORD=letmein
        @ maps/users/
        quorate role add shop
        @ photos --directory
        quorate map put users ann 1 --user ann:letmein
        quorate kv get orders/1 | has new
        """,
        nodes=1,
    ),
    Script(
        "docs/internals/scenarios.md",
        """
        cp -r "$TREE/tests" "$TREE/pyproject.toml" . && ln -s "$ENVIRONMENT" .venv
        @ quietly elect > tests/scenarios/example.txt
        cp tests/scenarios/example.txt shown
        @ *
        diff shown tests/scenarios/example.txt
        """,
        marks=SOAK,
    ),
]
