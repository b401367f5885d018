/**
 * Load balancing on a router:
 *
 *   router ── loadBalancer ── vip ──▶ balancerPool ── poolMember
 *                                          └──▶ healthMonitor
 */
import { z } from 'zod'
import { eitherIpSchema, hostNameSchema, idSchema, nameSchema } from './field.ts'

/** A TCP or UDP port, or 0 for all ports. */
const tpPortSchema = z.int().min(0).max(65_535)

const portSchema = z.int().min(1).max(65_535)

const protocolSchema = z.enum(['tcp', 'udp'])

/** A load balancer. A router has at most one, and ignores it while it is down. */
export const loadBalancerSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  /** The load balancer is inactive without a router. */
  router: idSchema.optional(),
  /** The removed Docker network whose private router it had. It moves to the next network of that name. */
  awaitedNetwork: z.strictObject({ host: idSchema, name: hostNameSchema }).optional(),
  adminUp: z.boolean(),
})

/** A pool of interchangeable servers. The kind `pool` is Docker's address pool. */
export const balancerPoolSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  loadBalancer: idSchema,
  /** A pool that is down accepts no new connections, as if all its members were down. */
  adminUp: z.boolean(),
  healthMonitor: idSchema.optional(),
  /** The names of a service's VIP (named-vip.ts). */
  peerNames: z.array(hostNameSchema).min(1).max(32).optional(),
  /** Present if the members are the containers on a bridge that have one project and one value of the VIP label. */
  label: z
    .strictObject({ bridge: idSchema, project: hostNameSchema.optional(), name: hostNameSchema })
    .optional(),
})

/** A backend server for the VIPs of its address family. Port 0 preserves the connection's destination port. */
export const poolMemberSchema = z.strictObject({
  id: idSchema,
  pool: idSchema,
  address: eitherIpSchema,
  port: tpPortSchema,
  /** The member's relative share of new connections. Weight 0 receives none. */
  weight: z.int().min(0).max(65_535),
  /** A member that is down gets no new connections. Established ones continue unless their VIP is sticky. */
  adminUp: z.boolean(),
  /** The result of health checks. A member without a status counts as healthy. */
  status: z.enum(['active', 'inactive']).optional(),
  /** The name of the container or service that the member follows. `address` is then the last one that it had. */
  container: hostNameSchema.optional(),
  /** Present if `container` is a service of this project. */
  project: hostNameSchema.optional(),
  /** The member whose service has this one's container as a further replica. */
  copyOf: idSchema.optional(),
  /** The endpoint of the member's container. The agents write it and the next two fields. */
  endpoint: idSchema.optional(),
  /** Why the container gets no new connections. It keeps the established ones while it is `stopping` or `paused`. */
  unready: z.enum(['starting', 'unhealthy', 'paused', 'stopping', 'stopped']).optional(),
  /** The ports that the container's label publishes. Its VIP has those of all members. */
  published: z
    .array(z.strictObject({ protocol: protocolSchema, hostPort: portSchema, port: portSchema }))
    .min(1)
    .max(256)
    .optional(),
})

/** An address and port whose connections are balanced over a pool. Port 0 matches ports without another VIP. */
export const vipSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  loadBalancer: idSchema,
  pool: idSchema,
  address: eitherIpSchema,
  protocol: protocolSchema,
  port: tpPortSchema,
  /** `sourceIp` sends all connections of a client to the same member. */
  persistence: z.enum(['none', 'sourceIp']),
  /** Host ports that are forwarded to the VIP on every host, if the router has a network with egress. */
  published: z
    .array(z.strictObject({ hostPort: portSchema, port: portSchema }))
    .max(256)
    .optional(),
  /** A VIP that is down is ignored. */
  adminUp: z.boolean(),
})

/** A health check that opens a TCP connection to each member every `delaySeconds`. */
export const healthMonitorSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  kind: z.literal('tcp'),
  delaySeconds: z.int().min(1).max(3600),
  timeoutSeconds: z.int().min(1).max(600),
  /** The number of consecutive failures that make a member inactive. */
  maxRetries: z.int().min(1).max(100),
  /** The number of consecutive successes that make an inactive member active. The default is 1. */
  minSuccesses: z.int().min(1).max(100).optional(),
  adminUp: z.boolean(),
})
