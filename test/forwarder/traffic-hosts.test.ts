/** The record of connections to another host. */
import test from 'ava'
import { ethernet } from '../isolation/frames.ts'
import { FakeSensor } from './fake-sensor.ts'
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
