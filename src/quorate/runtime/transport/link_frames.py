"""The frames by which links measure themselves, and those that carry parts of a large message.

They begin with a byte that MessagePack never uses, so no message is taken for one. Only nodes that
have announced them in their welcome get them.
"""

from __future__ import annotations

import struct
from typing import Final

ESCAPE: Final = 0xC1
MARK: Final = struct.Struct(">BQ?")
"""After `ESCAPE`: how many bytes were sent so far, and whether more are waiting."""
FRAGMENT: Final = struct.Struct(">BQII")
"""After `ESCAPE`: the number of a frame, an offset in it, and its size. Then some of its bytes."""
RECEIPT: Final = struct.Struct(">Q")
"""The answer to a mark, with its position. It is repeated while a large frame is arriving."""

FOR_RECOVERY: Final = 2
"""A feature in the hello of a bulk link: it carries only snapshots and copies."""
