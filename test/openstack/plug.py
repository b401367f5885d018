"""`plug.py plug|unplug PORT…`: what nova-compute does with a machine's ports, by nova's code."""
import logging
import sys

import nova.privsep
from nova import config, context, objects
from nova.network import neutron
from nova.virt.libvirt import vif


def main(action: str, *port_ids: str) -> None:
    config.parse_args(['plug'], ['/etc/nova.conf'], configure_db=False, init_rpc=False)
    # A failure of mm-ctl is only logged.
    logging.basicConfig(level=logging.ERROR)
    nova.privsep.sys_admin_pctxt.set_client_mode(False)
    objects.register_all()
    admin = context.get_admin_context()
    client = neutron.get_client(admin, admin=True)
    flavor = objects.Flavor(name='small', vcpus=1, memory_mb=64, root_gb=0, extra_specs={})
    for port_id in port_ids:
        port = client.show_port(port_id)['port']
        network = client.show_network(port['network_id'])['network']
        model = neutron.API()._build_vif_model(admin, client, port, [network], [])
        instance = objects.Instance(uuid=port['device_id'], display_name='machine', flavor=flavor,
                                    project_id='admin', system_metadata={}, image_ref='')
        getattr(vif.LibvirtGenericVIFDriver(), action)(instance, model)


main(*sys.argv[1:])
