"""The type of every API response, shared by the code that builds it and the commands that read it.

Import the package only under ``TYPE_CHECKING``, and build responses as dict literals: neither a boot
nor a command then loads it. A field's public description is a string in ``Annotated`` or, if that does
not fit the line, its docstring. A field that older nodes omit is ``NotRequired``.
``api/operations/response_models.py`` derives the schemas.
"""

from novacron.responses.addresses import *  # noqa: F403
from novacron.responses.alerts import *  # noqa: F403
from novacron.responses.backups import *  # noqa: F403
from novacron.responses.cluster import *  # noqa: F403
from novacron.responses.cluster_activity import *  # noqa: F403
from novacron.responses.cluster_shutdown import *  # noqa: F403
from novacron.responses.condition import *  # noqa: F403
from novacron.responses.directory import *  # noqa: F403
from novacron.responses.doctor import *  # noqa: F403
from novacron.responses.imports import *  # noqa: F403
from novacron.responses.links import *  # noqa: F403
from novacron.responses.logs import *  # noqa: F403
from novacron.responses.lvm_rescue import *  # noqa: F403
from novacron.responses.missing_nodes import *  # noqa: F403
from novacron.responses.models import *  # noqa: F403
from novacron.responses.networks import *  # noqa: F403
from novacron.responses.node import *  # noqa: F403
from novacron.responses.pages import *  # noqa: F403
from novacron.responses.people import *  # noqa: F403
from novacron.responses.placement import *  # noqa: F403
from novacron.responses.plans import *  # noqa: F403
from novacron.responses.pools import *  # noqa: F403
from novacron.responses.projects import *  # noqa: F403
from novacron.responses.provider import *  # noqa: F403
from novacron.responses.saved_files import *  # noqa: F403
from novacron.responses.site_copies import *  # noqa: F403
from novacron.responses.site_pairings import *  # noqa: F403
from novacron.responses.sources import *  # noqa: F403
from novacron.responses.task_results import *  # noqa: F403
from novacron.responses.tasks import *  # noqa: F403
from novacron.responses.transfers import *  # noqa: F403
from novacron.responses.trash import *  # noqa: F403
from novacron.responses.trust import *  # noqa: F403
from novacron.responses.usage import *  # noqa: F403
from novacron.responses.vm_settings import *  # noqa: F403
from novacron.responses.vms import *  # noqa: F403
