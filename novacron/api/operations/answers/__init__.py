"""Response records, for the OpenAPI document and the API reference.

Handlers return plain values, which tests validate against these records. Nothing here is imported
to serve a call. Annotations are objects, not strings, which Pydantic would have to compile.
"""

from novacron.api.operations.answers.alerts import *  # noqa: F403
from novacron.api.operations.answers.answer import Answer
from novacron.api.operations.answers.cluster import *  # noqa: F403
from novacron.api.operations.answers.cluster_activity import *  # noqa: F403
from novacron.api.operations.answers.doctor import *  # noqa: F403
from novacron.api.operations.answers.links import *  # noqa: F403
from novacron.api.operations.answers.machines import *  # noqa: F403
from novacron.api.operations.answers.models import *  # noqa: F403
from novacron.api.operations.answers.node import *  # noqa: F403
from novacron.api.operations.answers.placement import *  # noqa: F403
from novacron.api.operations.answers.pools import *  # noqa: F403
from novacron.api.operations.answers.transfers import *  # noqa: F403
from novacron.api.operations.answers.trash import *  # noqa: F403
from novacron.api.operations.answers.trust import *  # noqa: F403

__all__ = ["Answer"]
