"""Response records, for the OpenAPI document and the API reference.

Handlers return plain values, which tests validate against these records. Nothing here is imported
to serve a call. Annotations are objects, not strings, which Pydantic would have to compile.
"""

from novacron.api.operations.responses.alerts import *  # noqa: F403
from novacron.api.operations.responses.backups import *  # noqa: F403
from novacron.api.operations.responses.cluster import *  # noqa: F403
from novacron.api.operations.responses.cluster_activity import *  # noqa: F403
from novacron.api.operations.responses.cluster_shutdown import *  # noqa: F403
from novacron.api.operations.responses.condition import *  # noqa: F403
from novacron.api.operations.responses.doctor import *  # noqa: F403
from novacron.api.operations.responses.imports import *  # noqa: F403
from novacron.api.operations.responses.links import *  # noqa: F403
from novacron.api.operations.responses.models import *  # noqa: F403
from novacron.api.operations.responses.networks import *  # noqa: F403
from novacron.api.operations.responses.node import *  # noqa: F403
from novacron.api.operations.responses.placement import *  # noqa: F403
from novacron.api.operations.responses.pools import *  # noqa: F403
from novacron.api.operations.responses.response import Response
from novacron.api.operations.responses.transfers import *  # noqa: F403
from novacron.api.operations.responses.trash import *  # noqa: F403
from novacron.api.operations.responses.trust import *  # noqa: F403
from novacron.api.operations.responses.vms import *  # noqa: F403

__all__ = ["Response"]
