/** The options for bandwidth limits, and the QoS policies that they become. */
import test from 'ava'
import { readRate } from '../../driver/model/endpoint/rate.ts'
import { contents, dockerId, endpointBody, networkBody, refBody, startAgent } from './agent.ts'

const [red, web] = [dockerId(1), dockerId(11)]
const [ingress, egress] = ['org.midonet.ingress-rate', 'org.midonet.egress-rate']

test('rates are read as people write them', (t) => {
  const spellings: Readonly<Record<number, readonly string[]>> = {
    10000: [
      '10mbit',
      '10Mbps',
      '10mbps',
      '10M',
      ' 10 Mbit/s',
      '10Mb/s',
      '10MBit',
      '0.01g',
      '10000000bit',
    ],
    500: ['500k', '500kbit', '500Kbps', '0.5m'],
    16000: ['2MB/s', '2MBps', '2000kB/s', '2 Mbytes/s'],
    8389: ['1MiB/s', '8Mi'],
  }
  for (const [kbps, texts] of Object.entries(spellings))
    for (const text of texts) t.deepEqual(readRate('rate', text), { kbps: Number(kbps) }, text)
  for (const text of ['0', 'unlimited', 'None']) t.is(readRate('rate', text), 'unlimited')
  for (const text of ['', '10', '10mb', '10MB', '10MBPS', '1,5m', '-1m', '1e3k', 'fast', '10 t'])
    t.throws(
      () => readRate('rate', text),
      { message: /^midonet: rate: .* is not a rate; use/ },
      text,
    )
  for (const text of ['999bit', '0k', '401g'])
    t.throws(
      () => readRate('rate', text),
      { message: /is out of range; use 1kbit to 400gbit/ },
      text,
    )
})

test("an endpoint's rates override those of its network in each direction", async (t) => {
  const { call, store } = await startAgent(t)
  const options = { [ingress]: '10mbit', [egress]: '1mbit' }
  await call(
    'NetworkDriver.CreateNetwork',
    networkBody({ id: red, subnet: '10.1.0.0/24', options }),
  )
  const before = contents(store)
  const limitsOf = async (options: object) => {
    await call('NetworkDriver.CreateEndpoint', endpointBody(red, web, '10.1.0.2/24', { options }))
    const policy = store.get('qosPolicy', store.get('port', web)?.qosPolicy ?? '')
    await call('NetworkDriver.DeleteEndpoint', refBody(red, web))
    return [policy?.outboundBandwidth?.kbps, policy?.bandwidth?.kbps]
  }
  t.deepEqual(await limitsOf({}), [10_000, 1000])
  t.deepEqual(await limitsOf({ [egress]: '5m' }), [10_000, 5000])
  t.deepEqual(await limitsOf({ [ingress]: 'unlimited' }), [undefined, 1000])
  t.deepEqual(contents(store), before)
})

test('a rate that cannot be enforced is rejected', async (t) => {
  const { call, store } = await startAgent(t)
  const errorOf = async (options: Record<string, string>) => {
    const body = networkBody({ id: red, subnet: '10.1.0.0/24', options })
    return String((await call('NetworkDriver.CreateNetwork', body)).body?.Err)
  }
  t.regex(await errorOf({ [egress]: '10' }), /egress-rate: "10" is not a rate/)
  t.regex(await errorOf({ [egress]: '1m', 'org.midonet.gateway': 'docker' }), /would bypass/)
  t.deepEqual(store.list('network'), [])
})
