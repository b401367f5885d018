/**
 * Schemas of hardware VXLAN tunnel endpoints (VTEPs) and the bindings of their VLANs to bridges.
 *
 *   vtep ── vtepBinding ── bridge        configured by the operator
 *   vtep ── vtepPort ── port ── bridge   derived: one port for each switch on a bridge
 *   vtepState                            ephemeral; written by the controlling host
 */
import { z } from 'zod'
import { idSchema, ipSchema, nameSchema } from './field.ts'
import { tunnelKeySchema } from './host.ts'

/** Bounds on the data that a switch reports. Longer values are truncated. */
export const vtepLimits = { text: 400, ports: 1024, problems: 32 } as const

/** Selects whether the switch or one host replicates flooded frames (`replication_mode` in vtep(5)). */
const replicationSchema = z.enum(['source_node', 'service_node'])
/** The replication mode of a switch. */
export type Replication = z.infer<typeof replicationSchema>

/** A hardware switch that is managed through OVSDB. */
export const vtepSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  managementIp: ipSchema,
  /** The OVSDB port of the switch, or of the hosts if the switch connects. The default is 6640. */
  managementPort: z.int().min(1).max(65_535).optional(),
  /** Hosts connect `to` the switch (the default), or accept connections `from` it. */
  connect: z.enum(['to', 'from']).optional(),
  /** Enables mutual TLS. */
  tls: z.boolean().optional(),
  /** The tunnel zone whose hosts control the switch and have tunnels to it. */
  zone: idSchema,
  /** The default is `source_node` if the switch supports it. */
  replication: replicationSchema.optional(),
})

/** The attachment of a switch's port and VLAN to a bridge. */
export const vtepBindingSchema = z.strictObject({
  id: idSchema,
  vtep: idSchema,
  physicalPort: z.string().regex(/^[ -~]{1,128}$/, 'must be a port of the switch, such as swp1'),
  /** 0 for untagged frames. */
  vlan: z.int().min(0).max(4094),
  bridge: idSchema,
})

/** A bridge port that represents everything behind one switch. */
export const vtepPortSchema = z.strictObject({
  /** The port's id. */
  id: idSchema,
  vtep: idSchema,
  bridge: idSchema,
  /** Identifies the bridge in tunnels to switches. All switches use the same VNI for a bridge. */
  vni: z.int().min(1).max(0xff_fffe),
  /** Identifies the port in tunnels between hosts. */
  tunnelKey: tunnelKeySchema,
  /** Written once the switch has been reached. It is durable, so traffic does not depend on the controller. */
  tunnel: z
    .strictObject({
      zone: idSchema,
      /** The switch's tunnel endpoint address. */
      address: ipSchema,
      replication: replicationSchema,
      /** The host that floods to the switch, and that runs the bridge's routers for the switch's traffic. */
      proxy: idSchema,
    })
    .optional(),
})

const reportedText = z.string().max(vtepLimits.text)

/** The status of a switch, which exists while a host controls it. */
export const vtepStateSchema = z.strictObject({
  /** The VTEP's id. */
  id: idSchema,
  host: idSchema,
  /** The name that the switch reports. */
  name: reportedText,
  description: reportedText,
  tunnelIp: ipSchema.optional(),
  ports: z.array(reportedText).max(vtepLimits.ports),
  /** The numbers of MAC addresses that the switch has learned and that were advertised to it. */
  localMacs: z.int().min(0),
  remoteMacs: z.int().min(0),
  problems: z.array(reportedText).max(vtepLimits.problems),
})
