/** Schemas of Docker's plugin requests. Unknown fields are ignored, because newer engines send more. */
import { z } from 'zod'
import { everyAddress, everyIpv4 } from '../topology/published.ts'
import { describeInvalidField } from '../values/error.ts'
import { DriverError } from './error.ts'
import { readHostAddress } from './model/ports/host-address.ts'

/** Docker's ids: 64 hexadecimal digits, or 25 letters and digits for Swarm's networks. */
const id = z
  .string()
  .regex(/^[0-9A-Za-z][0-9A-Za-z._-]{0,127}$/, 'must be 1 to 128 letters, digits or . _ -')
const text = z.string().max(4096)
/** Go encodes a nil map as null. */
const options = z
  .record(z.string().max(256), z.unknown())
  .nullish()
  .transform((value) => value ?? {})

const ipamData = z.object({
  AddressSpace: text.nullish(),
  Pool: text,
  Gateway: text.nullish(),
})
const ipamList = z
  .array(ipamData)
  .max(16)
  .nullish()
  .transform((value) => value ?? [])

const networkRef = z.object({ NetworkID: id })
const endpointRef = z.object({ NetworkID: id, EndpointID: id })

/** Schemas of the calls that need a body. */
export const requests = {
  createNetwork: networkRef.extend({ Options: options, IPv4Data: ipamList, IPv6Data: ipamList }),
  networkRef,
  createEndpoint: endpointRef.extend({
    Interface: z
      .object({
        Address: text.nullish(),
        AddressIPv6: text.nullish(),
        MacAddress: text.nullish(),
      })
      .nullish(),
    Options: options,
  }),
  endpointRef,
  join: endpointRef.extend({ SandboxKey: text.nullish() }),
  external: endpointRef.extend({ Options: options }),
  requestPool: z.object({
    AddressSpace: z.string().min(1).max(64),
    Pool: text.nullish(),
    SubPool: text.nullish(),
    V6: z.boolean().nullish(),
    Options: options,
  }),
  poolRef: z.object({ PoolID: z.string().min(1).max(192) }),
  requestAddress: z.object({
    PoolID: z.string().min(1).max(192),
    Address: text.nullish(),
    Options: options,
  }),
  releaseAddress: z.object({ PoolID: z.string().min(1).max(192), Address: text }),
} as const

/** The body of CreateNetwork. */
export type NetworkRequest = z.infer<typeof requests.createNetwork>

/** The store's limit on the port mappings of one container. */
const portMappingsMax = 4096

const exposedPortSchema = z.object({
  Proto: z.union([z.literal(6), z.literal(17), z.literal(132)], 'must be 6, 17 or 132'),
  Port: z.int().min(1).max(65535),
})

/** Returns the exposed ports in the options of CreateEndpoint. They are only reported, so an invalid list is empty. */
export function readExposedPorts(values: Readonly<Record<string, unknown>>): readonly object[] {
  const list = values['com.docker.network.endpoint.exposedports']
  return z.array(exposedPortSchema).safeParse(list).data ?? []
}

const portMapSchema = z.array(
  exposedPortSchema.extend({
    HostIP: z.string().max(45).nullish(),
    HostPort: z.int().min(0).max(65535),
    HostPortEnd: z.int().min(0).max(65535).nullish(),
  }),
)

/** A port that Docker requests to publish. If `hostPort` is 0, the driver chooses the port. */
export interface PortRequest {
  readonly protocol: 'tcp' | 'udp' | 'sctp'
  readonly hostAddress: string
  readonly hostPort: number
  readonly hostPortEnd: number
  readonly port: number
}

const protocols = { 6: 'tcp', 17: 'udp', 132: 'sctp' } as const

/** Parses the port mappings in the options of ProgramExternalConnectivity. `binding` is the default host address. */
export function readPortMap(
  values: Readonly<Record<string, unknown>>,
  binding = everyAddress,
): readonly PortRequest[] {
  const list = values['com.docker.network.portmap'] ?? []
  if (Array.isArray(list) && list.length > portMappingsMax)
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: ${list.length} published ports are requested for one container, but the limit is ` +
        `${portMappingsMax}; publish fewer ports, or use --network host`,
    )
  return readRequest('com.docker.network.portmap', portMapSchema, list).map((entry) => ({
    protocol: protocols[entry.Proto],
    // As on Docker's bridge, only an omitted address includes IPv6.
    hostAddress:
      entry.HostIP === everyAddress ? everyIpv4 : readHostAddress(entry.HostIP || binding),
    hostPort: entry.HostPort,
    hostPortEnd: Math.max(entry.HostPort, entry.HostPortEnd ?? 0),
    port: entry.Port,
  }))
}

/**
 * Returns whether Docker 28 or later has put the container's IPv6 egress on another network. This option,
 * which Docker sends to all drivers, is the only indication.
 */
export function readHasOtherGateway6(values: Readonly<Record<string, unknown>>): boolean {
  return values['com.docker.network.driver.private.no_proxy_6to4'] === true
}

/** Validates the body of a call. @throws DriverError code `INVALID_REQUEST`, which names the call and the field */
export function readRequest<T>(call: string, schema: z.ZodType<T>, body: unknown): T {
  const result = schema.safeParse(body)
  if (result.success) return result.data
  throw new DriverError('INVALID_REQUEST', `${call}: ${describeInvalidField(result.error)}`)
}
