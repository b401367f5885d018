/** A bandwidth limit that the datapath rejects is a problem for as long as it is not enforced. */
import test from 'ava'
import { DatapathError } from '../../datapath/datapath.ts'
import { host, put, World } from './world.ts'
import { wrap } from './wrapper.ts'

const rejectedKbps = 1000

function limitedPort(id: string, kbps: number) {
  return [
    put('qosPolicy', { id, bandwidth: { kbps } }),
    put('port', { id, kind: 'bridge', bridge: 'red', adminUp: true, qosPolicy: id }),
    put('binding', { id, host, interface: id }),
  ]
}

/** Builds a host with the port `a`, whose meter the datapath rejects. */
function withRejectedMeter(): World {
  const world = new World({
    between: (inner) =>
      wrap(inner, {
        setMeter(id, rate) {
          if (rate.kbps === rejectedKbps) throw new DatapathError('ENOMEM', 'out of memory')
          inner.setMeter(id, rate)
        },
      }),
  })
  world.put(put('bridge', { id: 'red', adminUp: true }), ...limitedPort('a', rejectedKbps))
  return world
}

function isReported({ forwarder }: World): boolean {
  return forwarder.status().meterProblem !== undefined
}

test("the meter of another port does not hide a port's failure", (t) => {
  const world = withRejectedMeter()
  t.true(isReported(world))
  world.put(...limitedPort('b', 2000))
  t.is(world.datapath.meters().length, 1)
  t.true(isReported(world))
  world.put(put('qosPolicy', { id: 'a', bandwidth: { kbps: 3000 } }))
  t.false(isReported(world))
})

test('the problem clears when the limit is removed', (t) => {
  const world = withRejectedMeter()
  t.true(isReported(world))
  world.put(put('qosPolicy', { id: 'a' }))
  t.false(isReported(world))
})
