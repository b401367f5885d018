"""Neutron's own API tests with the MidoNet drivers. A stub agent accepts every request."""
from typing import Any
from unittest import mock

from neutron.tests.unit.api import test_extensions
from neutron.tests.unit.db import test_db_base_plugin_v2 as base
from neutron.tests.unit.extensions import test_extraroute, test_l3, test_securitygroup
from neutron.tests.unit.plugins.ml2 import test_plugin
from oslo_config import cfg

LEFT_OUT = {
    'test_skip_duplicate_default_sg_error': 'patches and calls another core plugin than ML2',
    'test_floatingip_with_invalid_create_port': 'patches another core plugin than ML2',
    'test_router_add_interface_by_port_fails_nested': 'ML2 refuses calls within a transaction',
}


class WithMidonet(test_plugin.Ml2PluginV2TestCase):
    _mechanism_drivers = ['midonet']
    l3_plugin = 'midonet_openstack.neutron.l3.MidonetL3Plugin'
    extension_manager: Any = None

    def setUp(self, *args: Any, **kwargs: Any) -> None:
        if self._testMethodName in LEFT_OUT:
            self.skipTest(LEFT_OUT[self._testMethodName])
        cfg.CONF.import_group('ml2', 'neutron.conf.plugins.ml2.config')
        cfg.CONF.set_override('type_drivers', ['midonet', 'flat', 'vlan', 'local'], group='ml2')
        cfg.CONF.set_override('tenant_network_types', ['midonet'], group='ml2')
        cfg.CONF.set_default('max_routes', 3)
        super().setUp()
        mock.patch('midonet_openstack.client._ask', return_value={'refused': {}}).start()
        # The driver hides its own failures from users, and so from these tests.
        failure = mock.patch('midonet_openstack.neutron.changes.LOG.exception').start()
        self.addCleanup(failure.assert_not_called)
        if self.extension_manager:
            self.ext_api = test_extensions.setup_extensions_middleware(self.extension_manager())
            base.policy.reset()
            base.policies.reload_default_policies()


class TestNetworks(base.TestNetworksV2, WithMidonet):
    pass


class TestSubnets(base.TestSubnetsV2, WithMidonet):
    pass


class TestPorts(base.TestPortsV2, WithMidonet):
    pass


class TestSecurityGroups(test_securitygroup.TestSecurityGroups, WithMidonet):
    extension_manager = test_securitygroup.SecurityGroupTestExtensionManager
    setUp = WithMidonet.setUp


class TestRouters(test_extraroute.ExtraRouteDBTestCaseBase, test_l3.L3NatTestCaseBase,
                  test_l3.L3NatDBTestCaseMixin, WithMidonet):
    extension_manager = test_extraroute.ExtraRouteTestExtensionManager

    def setUp(self, *args: Any, **kwargs: Any) -> None:
        WithMidonet.setUp(self)
        self.setup_notification_driver()

    # A new floating IP is DOWN, as with Neutron's own L3 plugin.
    def test_create_floatingip_with_assoc(self) -> None:
        super().test_create_floatingip_with_assoc(expected_status='DOWN')

    def test_floatingip_update(self) -> None:
        super().test_floatingip_update(expected_status='DOWN')

    def test_floatingip_update_subnet_gateway_disabled(self) -> None:
        super().test_floatingip_update_subnet_gateway_disabled(expected_status='DOWN')

    def test_floatingip_update_to_same_port_id_twice(self) -> None:
        super().test_floatingip_update_to_same_port_id_twice(expected_status='DOWN')
