"""Steps of object lock."""

from __future__ import annotations

from tests.gateways.s3.reference.comparison import Comparison
from tests.gateways.s3.reference.differences import differs
from tests.gateways.s3.reference.object_steps import DATES, MODES, ObjectSteps, element
from tests.gateways.s3.reference.upload_steps import UploadSteps

PERIODS = [{"Days": 1}, {"Days": 30}, {"Years": 1}, {"Years": 5}]
BAD_PERIODS = [{"Days": 0}, {"Days": 1, "Years": 1}, {}, {"Years": 101}]


class LockSteps:
    def __init__(self, both: Comparison, objects: ObjectSteps, uploads: UploadSteps) -> None:
        self.both, self.objects, self.uploads = both, objects, uploads

    def configure(self) -> None:
        both, objects = self.both, self.objects
        is_late = objects.versioning == "Enabled" and not objects.has_lock
        if is_late and differs("Object lock can be enabled later"):
            return
        if differs("A multipart upload becomes a version"):
            self.uploads.abort_all()
        period = both.sometimes(both.random.choice(PERIODS), *BAD_PERIODS)
        mode = both.sometimes(both.random.choice(MODES), "STRICT")
        rule = element("Rule", element("DefaultRetention", Mode=mode, **period))
        rule = both.sometimes(rule, "", share=0.4)
        body = element("ObjectLockConfiguration", rule, ObjectLockEnabled="Enabled")
        if both.ask("PUT", "", {"object-lock": ""}, {}, body).status == 200:
            objects.has_default = bool(rule)

    def _ask(self, method: str, what: str, headers: dict[str, str], body: str = "") -> None:
        key = self.objects.key()
        if not (key.endswith("/") and differs("A folder has no content")):
            self.both.ask(method, key, {what: "", **self.objects.version(key)}, headers, body)

    def retain(self) -> None:
        both = self.both
        wanted = {"Mode": both.random.choice(MODES), "RetainUntilDate": both.random.choice(DATES)}
        wanted = both.sometimes(wanted, {}, {}, wanted | {"Mode": "STRICT"}, share=0.25)
        self._ask("PUT", "retention", self.objects.bypass(), element("Retention", **wanted))

    def hold(self) -> None:
        status = self.both.sometimes(self.both.random.choice(("ON", "OFF", "OFF")), "MAYBE")
        self._ask("PUT", "legal-hold", {}, element("LegalHold", Status=status))

    def describe(self) -> None:
        what = self.both.random.choice(("retention", "retention", "legal-hold", "object-lock"))
        if what == "object-lock":
            self.both.ask("GET", "", {what: ""})
        else:
            self._ask("GET", what, {})
