"""Makes up for nodes of earlier releases, which take part in a sort but know no template."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from quorate.sorting.columns.files import ColumnFiles
from quorate.sorting.columns.output_schema import TemplateWriter, decode_template


def conform(files: ColumnFiles, path: str, template: bytes) -> None:
    """Rewrite a file that a node of an older release wrote with the plain schema."""
    if files.schema(path).equals(decode_template(template).schema):
        return
    with closing(TemplateWriter(files, f"{path}.typed", template)) as writer:
        for group in range(len(files.groups(path))):
            for batch in files.read(path, group, 0):
                writer.write_batch(batch)
    Path(f"{path}.typed").replace(path)
