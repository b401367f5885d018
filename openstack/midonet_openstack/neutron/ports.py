"""Reads ports from Neutron's tables, in the form that its API returns.

`get_ports` builds an object for each row of twenty tables, which takes three times as long. Only
the fields that agents read are here (neutron/). Add a field when they need it.
"""
from typing import Any

from neutron.db import models_v2
from neutron.db.extra_dhcp_opt.models import ExtraDhcpOpt
from neutron.db.models.allowed_address_pair import AllowedAddressPair
from neutron.db.models.dns import PortDNS
from neutron.db.models.securitygroup import SecurityGroupPortBinding
from neutron.db.port_security.models import PortSecurityBinding
from neutron.db.qos.models import QosPortPolicyBinding
from neutron.plugins.ml2.models import PortBinding
from neutron_lib import constants
from neutron_lib.db import api as db_api
from neutron_lib.db.standard_attr import StandardAttribute
from neutron_lib.plugins import directory
from sqlalchemy import and_, func, true

from midonet_openstack.client import Json

Port = models_v2.Port

FIELDS = {
    **{name: getattr(Port, name) for name in (
        'id', 'name', 'project_id', 'network_id', 'mac_address', 'admin_state_up', 'status',
        'device_id', 'device_owner')},
    'revision_number': StandardAttribute.revision_number,
    'updated_at': StandardAttribute.updated_at,
    'binding:host_id': PortBinding.host,
    'binding:vif_type': PortBinding.vif_type,
}
# By extension alias: the field, and its value for a port without a row.
EXTENSIONS = {
    'port-security': ('port_security_enabled', PortSecurityBinding.port_security_enabled, true()),
    'qos': ('qos_policy_id', QosPortPolicyBinding.policy_id, None),
    'dns-integration': ('dns_name', PortDNS.dns_name, ''),
}
# List fields: the table, and its columns in sort order. A single column yields plain values.
LISTS: dict[str, tuple[Any, tuple[str, ...]]] = {
    'fixed_ips': (models_v2.IPAllocation, ('ip_address', 'subnet_id')),
    'security_groups': (SecurityGroupPortBinding, ('security_group_id',)),
    'allowed_address_pairs': (AllowedAddressPair, ('ip_address', 'mac_address')),
    'extra_dhcp_opts': (ExtraDhcpOpt, ('opt_name', 'opt_value', 'ip_version')),
}


@db_api.retry_if_session_inactive()
def read_ports(context: Any, ids: list[str]) -> list[Json]:
    """Returns the ports that exist, from one consistent snapshot."""
    with db_api.CONTEXT_READER.using(context):
        found = _read_fields(context.session, ids)
        for field, (model, names) in LISTS.items() if found else ():
            columns = [getattr(model, name) for name in names]
            query = context.session.query(model.port_id, *columns).order_by(*columns)
            for port_id, *values in _rows(query.filter(model.port_id.in_(list(found)))):
                item = values[0] if len(names) == 1 else dict(zip(names, values))
                found[port_id][field].append(item)
    return list(found.values())


def _read_fields(session: Any, ids: list[str]) -> dict[str, Json]:
    # A migrating VM has a second binding.
    is_bound = and_(PortBinding.port_id == Port.id, PortBinding.status == constants.ACTIVE)
    query = (session.query(*FIELDS.values()).select_from(Port)
             .join(StandardAttribute, StandardAttribute.id == Port.standard_attr_id)
             .outerjoin(PortBinding, is_bound))
    names = list(FIELDS)
    aliases = {alias for plugin in directory.get_unique_plugins()
               for alias in getattr(plugin, 'supported_extension_aliases', ())}
    for alias, (name, column, default) in EXTENSIONS.items():
        if alias in aliases:
            names.append(name)
            query = (query.outerjoin(column.class_, column.class_.port_id == Port.id)
                     .add_columns(func.coalesce(column, default)))
    found = {}
    for row in _rows(query.filter(Port.id.in_(ids))):
        port = dict(zip(names, row), **{field: [] for field in LISTS})
        port['updated_at'] = port['updated_at'] and f"{port['updated_at']:%Y-%m-%dT%H:%M:%SZ}"
        found[port['id']] = port
    return found


def _rows(query: Any) -> Any:
    """Bypasses the ORM, which would build each row a second time."""
    return query.session.connection().execute(query.statement).all()
