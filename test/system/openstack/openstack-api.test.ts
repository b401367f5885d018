import test from 'ava'
import { Controller } from '../../lab/openstack/controller.ts'
import { passes } from '../../lab/openstack/pytest.ts'

test.serial("Neutron's own API tests pass", async (t) => {
  const controller = await Controller.open()
  t.teardown(() => controller.close())
  await controller.sh(
    'dpkg -i python3-midonet-openstack_*_all.deb; echo 127.0.0.1 localhost $(hostname) >>/etc/hosts',
  )
  const pytest = 'python3 -m pytest -q -rfEs --tb=line --disable-warnings -p no:cacheprovider'
  await passes(t, controller, 590, `${pytest} /project/test/openstack/test_neutron_api.py`)
})
