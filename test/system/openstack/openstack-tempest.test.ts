import test from 'ava'
import { Cloud, manual } from '../../lab/openstack/cloud.ts'
import { passes } from '../../lab/openstack/pytest.ts'

test.serial(
  "tempest's tests of the network API pass, and the topology takes all that they make",
  async (t) => {
    const cloud = await Cloud.open(1)
    t.teardown(() => cloud.close())
    const { controller } = cloud
    await controller.sh(manual('Create networks'))
    const { id } = await cloud.named('networks', 'public')
    const extensions = (await cloud.list('extensions')).map(({ alias }) => alias)
    await passes(t, controller, 150, `sh /project/test/openstack/tempest ${id} ${extensions}`)
    t.is(
      await controller.sh("cat /var/log/*.out /var/log/neutron/* | grep -a 'ERROR midonet' | tail"),
      '',
    )
  },
)
