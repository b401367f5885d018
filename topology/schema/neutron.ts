/** Schemas of the OpenStack integration's state (neutron/) and of VM ports. */
import { z } from 'zod'
import { eitherCidrSchema, idSchema, macSchema } from './field.ts'

/** The collections of the Neutron and Octavia APIs, in dependency order. */
export const neutronResources = [
  'qos_policies',
  'address_groups',
  'security_groups',
  'networks',
  'subnets',
  'routers',
  'ports',
  'trunks',
  'floatingips',
  'loadbalancers',
] as const

/** A record has about 20 keys, so one refinement for the list is faster than one per key. */
const wordsSchema = z
  .array(z.string())
  .refine(
    (words) => words.every(({ length }) => length <= 512),
    'each entry must have at most 512 characters',
  )

/** Any object, passed through. `z.record` would copy its fields into an object that is slow to serialize. */
export const givenSchema = z
  .unknown()
  .refine(isObject, 'must be an object')
  .meta({ type: 'object' }) as z.ZodType<Readonly<Record<string, unknown>>>

function isObject(value: unknown): boolean {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** A Neutron object and the result of its translation. */
export const neutronSchema = z.strictObject({
  /** `<resource>:<Neutron id>`. */
  id: idSchema,
  resource: z.enum(neutronResources),
  revision: z.int().min(0),
  /** The object as Neutron's API returns it. A port has only the fields that the translation reads. */
  given: givenSchema.optional(),
  /** A tombstone (ISO 8601, UTC) that replaces `given` for a few minutes, so that late updates are ignored. */
  deletedAt: z.iso.datetime().optional(),
  /** The keys under which other translations find this record, and the keys that its translation looked up. */
  keys: wordsSchema,
  reads: wordsSchema,
  /** The derived objects as `<kind>/<id>`, which records may share. A chain includes its rules. */
  made: wordsSchema,
  /** Descriptions of the settings that have no effect. */
  leftOut: z.array(z.string().max(2048)).max(8).optional(),
})

/** The maximum number of allowed source addresses of a VM port. */
export const sourcesMax = 256

/**
 * Marks a bridge port whose first static entry is a VM. The VM gets DHCP even if the port is linked, and can
 * reach the metadata service of its host.
 */
export const vmSchema = z.strictObject({
  /**
   * Port security. The VM may send from, and claim, only these addresses, and may not act as a DHCP server or
   * IPv6 router. If absent, port security is off.
   */
  sources: z
    .array(z.strictObject({ mac: macSchema, cidr: eitherCidrSchema }))
    .max(sourcesMax)
    .optional(),
})

/** The lease that lets one of several Octavia controllers act (neutron/worker-lease.ts). */
export const workerLeaseSchema = z.strictObject({
  id: idSchema,
  /** The host through which the holder last renewed it. */
  host: idSchema,
  holder: idSchema,
  /** A random id that changes whenever the lease is granted instead of renewed. */
  term: idSchema,
  renewals: z.int().min(0),
})
