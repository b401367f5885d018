"""`fill.py NETWORK SUBNET GROUP COUNT`: bound ports, written into the tables of 10.8.0.0/16."""
import sys
import uuid

import pymysql

network, subnet, group, count = sys.argv[1:]
database = pymysql.connect(unix_socket='/run/mysqld/mysqld.sock', database='neutron')
for number in range(2, int(count) + 2):
    port, attribute, (high, low) = str(uuid.uuid4()), 1_000_000 + number, divmod(number, 256)
    rows: dict[str, dict[str, object]] = {
        'standardattributes': {'id': attribute, 'resource_type': 'ports', 'revision_number': 1,
                               'created_at': '2026-01-01', 'updated_at': '2026-01-01'},
        'ports': {'id': port, 'project_id': 'admin', 'network_id': network, 'status': 'DOWN',
                  'mac_address': f'fa:16:3f:00:{high:02x}:{low:02x}', 'admin_state_up': 1,
                  'device_id': port, 'device_owner': 'compute:nova', 'standard_attr_id': attribute},
        'ipallocations': {'port_id': port, 'ip_address': f'10.8.{high}.{low}',
                          'subnet_id': subnet, 'network_id': network},
        'ml2_port_bindings': {'port_id': port, 'host': 'compute0', 'vif_type': 'midonet'},
        'portsecuritybindings': {'port_id': port, 'port_security_enabled': 1},
        'securitygroupportbindings': {'port_id': port, 'security_group_id': group},
    }
    for table, row in rows.items():
        statement = f'insert into {table} ({", ".join(row)}) values %s'
        database.cursor().execute(statement, [tuple(row.values())])
database.commit()
