/** Cost bounds in a simulated cluster. */
import test from 'ava'
import { measureChurn, measureScale } from './scale-measure.ts'

test('every host of a simulated cluster sees every change, each at a bounded cost', async (t) => {
  t.timeout(60_000)
  const size = { hosts: 20, ports: 400, networkPorts: 100, networkHosts: 10 }
  const figures = await measureScale(size, 10)
  t.log(figures)
  t.is(figures.unequal, 0)
  t.is(figures.uplinks, 4 * size.networkHosts)
  // A port with its endpoint, binding, address, name and share of the uplinks, as text and in memory.
  t.true(figures.etcdBytes / size.ports < 3_000, 'bytes in etcd')
  t.true(figures.changeBytes > 500 && figures.changeBytes < 4_000, 'bytes of a change')
  t.true(figures.storeBytesPerPort < 8_000, 'memory of the store')
  t.true(figures.compiledBytesPerPort < 8_000, 'memory of the compiled topology')
  // The host waits for each of four commits.
  t.true(figures.changeMs > 9 && figures.changeMs < 30, `${figures.changeMs} ms until all saw it`)
})

const churn = { ipam: 'midonet', networkHosts: 5, parallel: 1, ms: 500 } as const

test('containers start on all hosts at once, with at most three serialized commits each', async (t) => {
  t.timeout(60_000)
  const { failed, serialized } = await measureChurn(10, churn)
  t.is(failed, 0)
  t.true(serialized > 2 && serialized <= 3, `${serialized} serialized commits per container`)
})

test('hosts that contend combine the commits of their containers', async (t) => {
  t.timeout(60_000)
  const { failed, serialized } = await measureChurn(10, { ...churn, parallel: 8 })
  t.is(failed, 0)
  t.true(serialized < 1, `${serialized} serialized commits per container`)
})
