/** Validation of mirrors. */
import { TopologyError } from '../error.ts'
import type { Condition, Mirror } from '../model.ts'
import { checkCondition } from './policy.ts'

/** Fields that need a connection lookup, which only chains perform. */
const chainOnlyFields = ['flow', 'icmpDataSrc', 'icmpDataDst'] as const
/** Fields that are known only after the device's forwarding decision. */
const egressFields = ['outPorts', 'outPortGroup', 'dstRewritten'] as const

/** Checks a mirror's target port and conditions. @throws TopologyError */
export function checkMirror({ id, device, point, conditions = [], toPort }: Mirror): void {
  if (device?.kind === 'port' && device.id === toPort)
    throw invalid(`mirror ${id}: toPort: it is the mirrored port itself; choose another port`)
  const isIngress = point === 'preIn' || point === 'postIn'
  for (const [at, condition] of conditions.entries()) {
    const field = `condition ${at}`
    checkCondition(`mirror ${id}: ${field}`, condition)
    rejectFields(id, field, condition, chainOnlyFields, 'is not available to mirrors')
    if (isIngress) rejectFields(id, field, condition, egressFields, 'is not available at ingress')
  }
}

function rejectFields(
  id: string,
  at: string,
  condition: Condition,
  names: readonly (keyof Condition)[],
  why: string,
): void {
  const found = names.find((name) => Object.hasOwn(condition, name))
  if (found !== undefined)
    throw invalid(`mirror ${id}: ${at}: ${found} ${why}; match on other fields`)
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}
