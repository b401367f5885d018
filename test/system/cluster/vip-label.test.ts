/** A VIP by label whose members run on three hosts. */
import test from 'ava'
import { Client, failed } from '../../lab/docker/replicas.ts'
import { publishedPort, ReplicatedService } from '../../lab/docker/replicated-service.ts'
import { eventually } from '../../wait.ts'

test('an update loses no request, and only a dead host loses its member', async (t) => {
  const cluster = (await ReplicatedService.openCluster()).closeAfter(t)
  const service = await ReplicatedService.start(cluster)
  t.teardown(() => service.close())
  const { client, address } = service
  const answers = () => client.answers(address)
  await eventually(t, answers, 'h1-v1 h2-v1 h3-v1')
  for (const engine of cluster.engines) {
    const outside = await Client.outside(engine)
    await eventually(t, () => outside.published(publishedPort), 'h1-v1 h2-v1 h3-v1')
    outside.close()
  }

  const requests = await service.underLoad(() => service.update(2))
  t.log(`${requests.length} requests during the update`)
  t.is(
    requests.flatMap(({ atMs, answer }) => (answer === failed ? Math.round(atMs) : [])).join(),
    '',
  )
  await eventually(t, answers, 'h1-v2 h2-v2 h3-v2')
  t.deepEqual(await client.resolve('api'), [address])

  await cluster.engine(1).stopAgent('KILL')
  await cluster.powerOff(2)
  await eventually(t, answers, 'h1-v2 h2-v2', 60_000)
  await eventually(t, async () => (await cluster.engine(0).objects('hostAlive')).length, 1)
  t.is(await answers(), 'h1-v2 h2-v2')
  t.is(await service.outside.published(publishedPort), 'h1-v2 h2-v2')
})
