/** Schemas of the Docker driver's state: pools, addresses, networks, endpoints and uplinks. */
import { z } from 'zod'
import type { Direction } from '../policy/entry.ts'
import {
  isCanonicalEntry,
  isReference,
  limits as listLimits,
  listNamePattern,
} from '../policy/list.ts'
import {
  cidr6Schema,
  cidrSchema,
  eitherCidrSchema,
  hostNameSchema,
  idSchema,
  interfaceSchema,
  ip6Schema,
  ipSchema,
  macSchema,
  nameSchema,
} from './field.ts'

/** An IPAM pool. Each allocated address is a separate object, which makes it unique. */
export const poolSchema = z.strictObject({
  id: idSchema,
  space: z
    .string()
    .regex(/^[0-9A-Za-z][0-9A-Za-z._-]{0,63}$/, 'must be 1 to 64 letters, digits or . _ -'),
  subnet: z.union([cidrSchema, cidr6Schema]),
  /** Restricts dynamic allocation to this part of the subnet. */
  range: z.union([cidrSchema, cidr6Schema]).optional(),
  /** A reference count. Docker requests and releases a pool once per network. */
  references: z.int().min(1),
  /** Where the search for a free address resumes, so that a released address is not reused immediately. */
  next: z.string().optional(),
})

/** An allocated address of a pool. */
export const addressSchema = z.strictObject({
  /** `<pool>_<address>`. */
  id: idSchema,
  pool: idSchema,
  address: z.union([ipSchema, ip6Schema]),
  gateway: z.boolean(),
  /** The host that requested the address. Only that host can release it. */
  host: idSchema.optional(),
})

/** A host's request for a pool of a named network that it is about to create (driver/model/network/attach.ts). */
export const poolClaimSchema = z.strictObject({
  /** `<host>_<pool>`. */
  id: idSchema,
  host: idSchema,
  pool: idSchema,
  network: nameSchema,
})

/** A mapping of a host port to a container port. */
export const portMappingSchema = z.strictObject({
  protocol: z.enum(['tcp', 'udp', 'sctp']),
  hostAddress: z.string().max(45),
  hostPort: z.int().min(1).max(65535),
  port: z.int().min(1).max(65535),
})

/** A Docker network and the virtual devices that implement it. */
export const networkSchema = z.strictObject({
  id: idSchema,
  /** The host whose Docker Engine has the network. Outside a Swarm, each engine has a separate network. */
  host: idSchema.optional(),
  /** Swarm created the network, so it belongs to all hosts. */
  swarm: z.boolean().optional(),
  /** Swarm has freed the network. It is deleted with its last endpoint. */
  freed: z.boolean().optional(),
  bridge: idSchema,
  /** The driver created the bridge, and deletes it with its last network. */
  ownsBridge: z.boolean(),
  /** Absent for an internal network that specifies no router. */
  router: idSchema.optional(),
  /** The driver created the router, and deletes it with its last network. */
  ownsRouter: z.boolean().optional(),
  /** The upstream router of the network's router. If absent, the network's router has the uplinks. */
  provider: idSchema.optional(),
  /** The driver created the provider router, and deletes it with its last network. */
  ownsProvider: z.boolean().optional(),
  /** The router port that is the network's gateway. */
  routerPort: idSchema.optional(),
  subnets: z.array(z.strictObject({ subnet: cidrSchema, gateway: cidrSchema.optional() })).max(16),
  subnets6: z
    .array(z.strictObject({ subnet: cidr6Schema, gateway: cidr6Schema.optional() }))
    .max(16),
  internal: z.boolean(),
  /** The provider of egress and published ports: the virtual router, or Docker's gateway bridge. */
  gatewayMode: z.enum(['virtual', 'docker']),
  mtu: z.int().min(576).max(65535),
  options: z.record(z.string().max(256), z.string().max(4096)),
  /** Present if the network comes from a CNI configuration instead of Docker. */
  cni: z
    .strictObject({
      name: z.string().min(1).max(255),
      /** The pools that the network references, and the addresses that it has allocated for its gateways. */
      pools: z.array(idSchema).max(2),
      reserved: z.array(idSchema).max(2),
    })
    .optional(),
})

function listSchema(direction: Direction, hasReferences = false) {
  const isValid = (text: string) =>
    hasReferences && isReference(text)
      ? listNamePattern.test(text.slice(1))
      : isCanonicalEntry(text, direction)
  const entry = z.string().refine(isValid, {
    message: `must be an ${direction} entry in canonical form, such as db:5432`,
  })
  return z.array(entry).max(listLimits.entries + listLimits.names)
}

/** A stored list, to which ingress and egress lists refer as `@NAME`. */
export const policyListSchema = z.strictObject({
  /** The name. */
  id: z.string().regex(listNamePattern, 'must be 1 to 63 lower-case letters, digits or _ . -'),
  entries: listSchema('egress'),
  /** The hosts whose default egress list refers to this list. Each agent records its own host. */
  defaultOf: z.array(idSchema).min(1).optional(),
})

/** The bounds of the names that lists match. */
export const nameLimits = { services: 256, links: 256, otherNames: 64 } as const

/** A Docker endpoint on host `host`; its port and binding have the same id. */
export const endpointSchema = z.strictObject({
  id: idSchema,
  network: idSchema,
  host: idSchema,
  mac: macSchema,
  address: cidrSchema.optional(),
  address6: cidr6Schema.optional(),
  /** The host's end of the veth pair. Join hands the other end to Docker. */
  interface: interfaceSchema.optional(),
  sandbox: z.string().max(4096).optional(),
  publications: z.array(portMappingSchema).max(4096),
  /** The names of the port's security groups. */
  securityGroups: z.array(nameSchema).min(1).max(16).optional(),
  /** The container's security group label, verbatim. It may name groups that do not exist. */
  groupsLabel: z.string().max(4096).optional(),
  /** Exceptions to source validation: networks and MAC addresses, or `any` to turn it off. */
  allowedAddresses: z
    .array(z.union([z.literal('any'), eitherCidrSchema, macSchema]))
    .min(1)
    .max(64)
    .optional(),
  /** The network policy, with the network's defaults applied. A missing list leaves its direction open. */
  policy: z
    .strictObject({
      ingress: listSchema('ingress').optional(),
      egress: listSchema('egress').optional(),
      observes: z.boolean().optional(),
    })
    .optional(),
  /** The lists from which `policy` is expanded, if one refers to a stored list or is the host's default. */
  writtenPolicy: z
    .strictObject({
      ingress: listSchema('ingress', true).optional(),
      egress: listSchema('egress', true).optional(),
      isHostDefault: z.literal(true).optional(),
    })
    .optional(),
  /**
   * The plain DNS names of the egress list check the TLS server name. It is absent if the container has started under
   * or beside an agent of version 0.3.0, which cannot read this field.
   */
  checksNames: z.literal(true).optional(),
  /**
   * The names in the lists that have a meaning of their own (policy/name-scope.ts), in lower case. It is empty while
   * the container is unknown, and absent if the container has started under or beside an agent of version 0.3.0.
   */
  nameScope: z
    .strictObject({
      project: hostNameSchema.optional(),
      /** The services that the project has had. */
      services: z.array(hostNameSchema).max(nameLimits.services).optional(),
      links: z
        .array(z.strictObject({ alias: hostNameSchema, container: hostNameSchema }))
        .max(nameLimits.links)
        .optional(),
    })
    .optional(),
  /** The container sends its DNS queries to the agent's proxy. */
  usesDnsProxy: z.boolean().optional(),
  /** Present if CNI ADD created the endpoint. It identifies the container and its allocated addresses. */
  cni: z
    .strictObject({
      container: z.string().min(1).max(255),
      interface: interfaceSchema,
      /** The path of the network namespace, as the runtime specified it. */
      netns: z.string().max(4096),
      addresses: z.array(idSchema).max(16),
    })
    .optional(),
})

/** The Docker names of a network or container, published for the other hosts. */
export const dockerNameSchema = z.strictObject({
  /** The id of the network or endpoint. */
  id: idSchema,
  host: idSchema,
  /** The primary name, followed by the aliases that Docker's DNS server resolves. */
  names: z.array(hostNameSchema).min(1).max(32),
  /** The names of this CNI attachment are only for policies, so the agent serves no DNS for them. */
  withoutDns: z.literal(true).optional(),
  /** The container's service of Compose or Swarm, for the commands of other hosts. Lists do not read it. */
  service: z.strictObject({ name: hostNameSchema, project: hostNameSchema.optional() }).optional(),
  /** The project by which lists can name the container. Version 0.3.0 cannot read this field and the next two. */
  project: hostNameSchema.optional(),
  /** The names that only lists match: that of its service, and `tasks.SERVICE`. */
  otherNames: z.array(hostNameSchema).max(nameLimits.otherNames).optional(),
  /** The container may be in the groups of its former names (driver/model/policy/renamed.ts). */
  isRenamed: z.literal(true).optional(),
  /** The names that containers on this network have taken over from dead hosts. The highest round is the latest. */
  takeovers: z
    .array(z.strictObject({ name: hostNameSchema, from: idSchema, round: z.int().min(1) }))
    .max(2_000)
    .optional(),
})

const egressModeSchema = z.enum(['routed', 'nat'])

/** How addresses cross an uplink: unchanged (`routed`), or translated to the uplink's address (`nat`). */
export type EgressMode = z.infer<typeof egressModeSchema>

/** A router's connection to one host: a router port on a veth pair, whose other end belongs to the host. */
export const uplinkSchema = z.strictObject({
  /** The router port's id. */
  id: idSchema,
  router: idSchema,
  host: idSchema,
  /** The host's end of the veth pair. */
  interface: interfaceSchema,
  hostAddress: cidrSchema,
  hostMac: macSchema,
  /** Absent only within the transaction that creates the uplink. */
  egress: z
    .strictObject({
      subnets: z.array(z.strictObject({ subnet: eitherCidrSchema, mode: egressModeSchema })),
      endpoints: z
        .array(
          z.strictObject({
            endpoint: idSchema,
            address: z.union([ipSchema, ip6Schema]),
            mode: egressModeSchema,
          }),
        )
        .describe('Endpoint addresses whose mode differs from the mode of their subnet.'),
    })
    .optional(),
})
