/**
 * The migration of topology objects. LevelDB, etcd and exports pass each object through it when they decode it.
 *
 * etcd has no format number, and keeps an object as it was written until an agent changes it. A step therefore
 * recognizes an old object by its shape, and leaves everything that this version writes as it is.
 */
import { fieldsOf } from '../values/fields.ts'

type Fields = Readonly<Record<string, unknown>>

/** Returns an object in the current format, which may be the same object, or undefined if it is obsolete. */
export type Migration = (kind: string, value: unknown) => unknown

/** Returns the migration for one state of a store. It calls `allRules` only if an object needs its rules. */
export function storeMigration(allRules: () => Iterable<unknown>): Migration {
  let chains: ReadonlyMap<unknown, readonly Fields[]> | undefined
  const rulesOf = (chain: string) => {
    chains ??= byChain(allRules())
    return chains.get(chain) ?? []
  }
  return (kind, value) => {
    if (kind === 'uplink') return withEgressModes(value, rulesOf)
    if (kind === 'binding') return withoutReservedKey(value)
    return isOfSourceChain(kind, value) ? undefined : value
  }
}

function byChain(rules: Iterable<unknown>): ReadonlyMap<unknown, readonly Fields[]> {
  const chains = new Map<unknown, Fields[]>()
  for (const value of rules) {
    const rule = fieldsOf(value)
    const known = chains.get(rule.chain) ?? []
    known.push(rule)
    chains.set(rule.chain, known)
  }
  return chains
}

/** The stores before 0.1.0, and the exports up to 0.3.0, have an uplink's egress modes only in its rules. */
function withEgressModes(value: unknown, rulesOf: (chain: string) => readonly Fields[]): unknown {
  const uplink = fieldsOf(value)
  if (uplink.egress !== undefined || typeof uplink.id !== 'string') return value
  const chain = `${uplink.id}-out`
  const rules = rulesOf(chain).toSorted((a, b) => Number(a.position) - Number(b.position))
  const named = (name: string) =>
    rules.flatMap(({ id, condition }) => {
      const [, key] = String(id).split(`${chain}-${name}-`)
      const src = fieldsOf(fieldsOf(condition).src).is ?? '0.0.0.0/0'
      return key === undefined ? [] : { key, src: String(src) }
    })
  const overrides = (mode: string, names: readonly string[]) =>
    names
      .flatMap(named)
      .map(({ key, src }) => ({ endpoint: key, address: src.split('/')[0], mode }))
  const subnets = named('subnet').map(({ src }) => ({ subnet: src, mode: 'routed' }))
  const endpoints = [
    ...overrides('routed', ['own-of', 'own6-of']),
    ...overrides('nat', ['link-of', 'link6-of']),
  ]
  return { ...uplink, egress: { subnets, endpoints } }
}

/** Up to 0.3.0, a tunnel key could have the flood bit or a reserved value. The port's host allocates a new one. */
function withoutReservedKey(value: unknown): unknown {
  const { tunnelKey: key } = fieldsOf(value)
  if (typeof key !== 'number' || key < 1 || key > 0xff_fffe) return value
  const rest = key & 0x1f_ffff
  if (key < 0x80_0000 && rest !== 0 && rest !== 0x1f_ffff) return value
  const { tunnelKey: _, ...binding } = fieldsOf(value)
  return binding
}

/**
 * Before 0.1.0, each member of a security group had a chain that checked its IPv6 source addresses, and a rule that
 * jumped to it. The port's source validation has replaced both.
 */
function isOfSourceChain(kind: string, value: unknown): boolean {
  if (kind !== 'chain' && kind !== 'rule') return false
  const { id, chain, action } = fieldsOf(value)
  const chains = kind === 'chain' ? [id] : [chain, fieldsOf(action).chain]
  return chains.some((name) => typeof name === 'string' && /^[0-9a-f]{64}-source6$/.test(name))
}
