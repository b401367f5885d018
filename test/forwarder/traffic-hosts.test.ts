/** The record of connections between hosts. */
import test from 'ava'
import { ethernet } from '../isolation/frames.ts'
import { FakeSensor } from './fake-sensor.ts'
import { replyTo } from './translating-world.ts'
import { addressOf, macOf, payloadOf, VipCluster } from './vip-cluster.ts'
import { keyOf } from './world.ts'

test('the verdict of a connection follows the state of its tunnel', (t) => {
  const cluster = new VipCluster(4, { 'c1-2': 'h1', 'c1-3': 'h2' })
  const host = cluster.host('h1')
  const sensor = new FakeSensor()
  Object.assign(host.datapath, { sensor })
  cluster.restart('h1')
  const request = { ...cluster.request('c1-2', 'tcp', 40_000), dst: addressOf('c1-3', 4) }
  const frame = ethernet(macOf('c1-2'), macOf('c1-3'), payloadOf(request, 2))
  const vport = host.datapath.ports().find(({ name }) => name === 'c1-2')?.number
  const { traffic } = host.forwarder
  let isSilent: boolean | undefined
  for (const isBlocked of [true, false, true]) {
    cluster.isBlocked = () => isBlocked
    cluster.run(35_000)
    sensor.see('request', keyOf(frame, vport))
    sensor.changed.push('request')
    while (traffic.step(true));
    const reports = traffic.take(true)
    t.is(reports.length, 1)
    // A report without a route keeps the previous one.
    isSilent = reports[0]?.route?.trip.path?.isSilent ?? isSilent
    t.is(isSilent, isBlocked)
  }
})

test('a late reply to a removed container is counted as a drop, and is no denied connection', (t) => {
  const cluster = new VipCluster(4, { 'c1-2': 'h1', 'c2-2': 'h2' })
  const request = { ...cluster.request('c1-2', 'tcp', 40_000), dst: addressOf('c2-2', 4) }
  const arrived = cluster.open(request)
  cluster.disconnect('h2')
  cluster.remove('binding', 'c1-2')
  t.is(cluster.carry(replyTo(arrived)), undefined)
  cluster.run(2_000)
  const { forwarder } = cluster.host('h1')
  t.is(forwarder.status().dropsByCode['tunnel-unknown-key'], 1)
  t.deepEqual(forwarder.takeDenials(), [])
})
