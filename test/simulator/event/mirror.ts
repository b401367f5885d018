/** Random mirrors. */
import fc from '../../fast-check.ts'
import { put } from '../../forwarder/world.ts'
import { type WorldEvent, worldEvent } from './event.ts'
import { condition } from './policy.ts'

const port = fc.constantFrom('p0', 'p1', 'p2', 'p3', 'p5', 'l0a', 'l0b', 'l1a', 'l1b', 'l2a', 'q0')

/** The conditions that a mirror can match at ingress. */
const ingressCondition = condition.map(
  ({ flow: _, dstRewritten: _dst, outPorts: _out, icmpDataSrc: _data, ...rest }) => rest,
)

/** A random device or port. */
export const device = fc.oneof(
  port.map((id) => ({ kind: 'port' as const, id })),
  fc.constantFrom('b0', 'b1', 'b2').map((id) => ({ kind: 'bridge' as const, id })),
  fc.constantFrom('r0', 'r1').map((id) => ({ kind: 'router' as const, id })),
)

const mirror = worldEvent(
  'mirror',
  fc.record({
    n: fc.nat({ max: 3 }),
    device,
    point: fc.constantFrom(
      'preIn' as const,
      'postIn' as const,
      'preOut' as const,
      'postOut' as const,
    ),
    conditions: fc.array(ingressCondition, { maxLength: 2 }),
    toPort: port,
  }),
  (world, { n, ...drawn }) => world.put(put('mirror', { id: `m${n}`, ...drawn })),
)

const removeMirror = worldEvent('remove mirror', fc.nat({ max: 3 }), (world, n) =>
  world.remove('mirror', `m${n}`),
)

/** A random change to mirrors. */
export const mirrorChange: fc.Arbitrary<WorldEvent> = fc.oneof(
  { weight: 3, arbitrary: mirror },
  { weight: 1, arbitrary: removeMirror },
)
