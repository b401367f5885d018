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

/** What a switch may say of itself; the rest is cut off. */
export const vtepLimits = { text: 400, ports: 1024, problems: 32 } as const

/** Who copies a switch's floods for all hosts: the switch, or one host (vtep(5), `replication_mode`). */
const replicationSchema = z.enum(['source_node', 'service_node'])
export type Replication = z.infer<typeof replicationSchema>

export const vtepSchema = z.strictObject({
  id: idSchema,
  name: nameSchema.optional(),
  managementIp: ipSchema,
  /** TCP port of OVSDB: the switch's, or the hosts' when the switch connects. 6640 without. */
  managementPort: z.int().min(1).max(65_535).optional(),
  /** Whether hosts connect `to` the switch (without, too) or take connections `from` it. */
  connect: z.enum(['to', 'from']).optional(),
  /** With certificates both ways. */
  tls: z.boolean().optional(),
  /** Its hosts control the switch and have tunnels to it. */
  zone: idSchema,
  /** Without it `source_node` where the switch has that. */
  replication: replicationSchema.optional(),
})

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
  /** Names the bridge in tunnels to switches; the same on all of them. */
  vni: z.int().min(1).max(0xff_fffe),
  /** Names the port in tunnels between hosts. */
  tunnelKey: tunnelKeySchema,
  /** Written once the switch has been reached. It is durable, so traffic does not depend on the controller. */
  tunnel: z
    .strictObject({
      zone: idSchema,
      /** The switch's end. */
      address: ipSchema,
      replication: replicationSchema,
      /** The host that floods to the switch, and that has the bridge's routers for it. */
      proxy: idSchema,
    })
    .optional(),
})

const said = z.string().max(vtepLimits.text)

/** There is one while a host controls the switch. */
export const vtepStateSchema = z.strictObject({
  /** The VTEP's id. */
  id: idSchema,
  host: idSchema,
  /** As the switch calls itself. */
  name: said,
  description: said,
  tunnelIp: ipSchema.optional(),
  ports: z.array(said).max(vtepLimits.ports),
  /** The numbers of MAC addresses that the switch has learned and that were advertised to it. */
  localMacs: z.int().min(0),
  remoteMacs: z.int().min(0),
  problems: z.array(said).max(vtepLimits.problems),
})
