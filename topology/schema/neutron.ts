/** Schemas of the OpenStack integration's state (driver/neutron) and of VM ports. */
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

/** One check for the list: a record has some twenty words. */
const wordsSchema = z
  .array(z.string())
  .refine(
    (words) => words.every(({ length }) => length <= 512),
    'each entry must have at most 512 characters',
  )

/** Any object, itself: `z.record` would copy its thirty fields one by one, into a form that is slow to write. */
export const givenSchema = z
  .unknown()
  .refine(isObject, 'must be an object')
  .meta({ type: 'object' }) as z.ZodType<Readonly<Record<string, unknown>>>

function isObject(value: unknown): boolean {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** An object of Neutron's, and what came of it. */
export const neutronSchema = z.strictObject({
  /** `<resource>:<its id>`. */
  id: idSchema,
  resource: z.enum(neutronResources),
  revision: z.int().min(0),
  /** As Neutron's API has it; of a port, the fields that are read. */
  given: givenSchema.optional(),
  /** In place of it for some minutes, so that a late update does not bring it back; ISO 8601, UTC. */
  deletedAt: z.iso.datetime().optional(),
  /** What other translations find it by, and what its own has looked for. */
  keys: wordsSchema,
  reads: wordsSchema,
  /** `<kind>/<id>`; a chain stands for its rules. Several objects may have made the same one. */
  made: wordsSchema,
  /** What of it has no effect, in sentences. */
  leftOut: z.array(z.string().max(2048)).max(8).optional(),
})

export const sourcesMax = 256

/**
 * Of a bridge port whose first station is a cloud's machine. It gets DHCP also where the port is a
 * linked one, and reaches the metadata service of its host.
 */
export const machineSchema = z.strictObject({
  /**
   * Port security: it sends, and answers for, these addresses only, and is neither a DHCP server nor an
   * IPv6 router. Without it nothing is checked.
   */
  sources: z
    .array(z.strictObject({ mac: macSchema, cidr: eitherCidrSchema }))
    .max(sourcesMax)
    .optional(),
})
