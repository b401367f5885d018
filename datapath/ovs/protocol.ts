/** Constants of linux/openvswitch.h and linux/genetlink.h, as of Linux 6.12. Older kernels lack some of them. */

/** nlmsghdr, genlmsghdr and ovs_header: where attributes start. */
export const messageHeader = 24

/** OVS_DP_CMD_… */
export const datapathCommand = { create: 1, remove: 2, get: 3, set: 4 } as const
/** OVS_DATAPATH_VERSION */
export const datapathVersion = 2
/** OVS_DP_ATTR_… */
export const datapathAttr = {
  name: 1,
  upcallPid: 2,
  stats: 3,
  userFeatures: 5,
  masksCacheSize: 7,
} as const
/** OVS_DP_F_UNALIGNED: upcalls may end without padding. */
export const featureUnaligned = 1

/** OVS_VPORT_CMD_… */
export const vportCommand = { create: 1, remove: 2, get: 3, set: 4 } as const
/** OVS_VPORT_ATTR_… */
export const vportAttr = {
  number: 1,
  type: 2,
  name: 3,
  upcallPid: 5,
  ifindex: 8,
  upcallStats: 10,
} as const
/** OVS_VPORT_TYPE_NETDEV */
export const vportNetdev = 1
/** OVS_VPORT_TYPE_INTERNAL */
export const vportInternal = 2
/** DP_MAX_PORTS: vports have lower numbers. */
export const vportsMax = 0xffff

/** OVS_FLOW_CMD_… */
export const flowCommand = { create: 1, remove: 2, get: 3 } as const
/** OVS_FLOW_ATTR_… */
export const flowAttr = {
  key: 1,
  actions: 2,
  stats: 3,
  used: 5,
  mask: 7,
  probe: 8,
  ufid: 9,
  ufidFlags: 10,
} as const
/** OVS_UFID_F_OMIT_KEY, _MASK and _ACTIONS */
export const ufidOnly = 7

/** OVS_PACKET_CMD_… */
export const packetCommand = { miss: 1, action: 2, execute: 3 } as const
/** OVS_PACKET_ATTR_… */
export const packetAttr = { packet: 1, key: 2, actions: 3, userdata: 4, mru: 9 } as const

/** OVS_KEY_ATTR_… */
export const keyAttr = {
  encap: 1,
  priority: 2,
  inPort: 3,
  ethernet: 4,
  vlan: 5,
  etherType: 6,
  ipv4: 7,
  ipv6: 8,
  tcp: 9,
  udp: 10,
  icmp: 11,
  icmpv6: 12,
  arp: 13,
  nd: 14,
  mark: 15,
  tunnel: 16,
  sctp: 17,
  tcpFlags: 18,
  hash: 19,
  recirculation: 20,
  ctState: 22,
  ctZone: 23,
  ctMark: 24,
  ctLabels: 25,
  ctTuple4: 26,
  ctTuple6: 27,
  /** The IPv6 extension header flags, since Linux 5.18. */
  extensions: 32,
} as const

/** OVS_TUNNEL_KEY_ATTR_… */
export const tunnelAttr = {
  id: 0,
  src: 1,
  dst: 2,
  tos: 3,
  ttl: 4,
  dontFragment: 5,
  checksum: 6,
  tpSrc: 9,
  tpDst: 10,
  ipv6Src: 12,
  ipv6Dst: 13,
  pad: 14,
} as const

/** OVS_ACTION_ATTR_… */
export const actionAttr = {
  output: 1,
  userspace: 2,
  set: 3,
  pushVlan: 4,
  popVlan: 5,
  sample: 6,
  recirculate: 7,
  hash: 8,
  setMasked: 11,
  ct: 12,
  meter: 19,
  clone: 20,
  checkLength: 21,
} as const
/** OVS_CT_ATTR_… */
export const ctAttr = { commit: 1, zone: 2, mark: 3, labels: 4, nat: 6, timeout: 9 } as const
/** OVS_NAT_ATTR_… */
export const natAttr = {
  src: 1,
  dst: 2,
  firstAddress: 3,
  lastAddress: 4,
  firstPort: 5,
  lastPort: 6,
} as const
/** OVS_CT_LIMIT_CMD_… */
export const limitCommand = { set: 1, remove: 2, get: 3 } as const
/** OVS_CT_LIMIT_ATTR_… */
export const limitAttr = { zones: 1 } as const
/** OVS_SAMPLE_ATTR_… */
export const sampleAttr = { probability: 1, actions: 2 } as const
/** OVS_CHECK_PKT_LEN_ATTR_… */
export const checkLengthAttr = { length: 1, greater: 2, lessEqual: 3 } as const
/** OVS_USERSPACE_ATTR_… */
export const userspaceAttr = { pid: 1, userdata: 2 } as const

/** VLAN_CFI_MASK, which marks a present tag as in a flow key. OVS_FRAG_TYPE_… also equal the key's values. */
export const tagPresent = 0x1000
/** The 802.1ad EtherType. */
export const etherTypeServiceTag = 0x88a8

/** OVS_METER_CMD_…; no command lists the meters. */
export const meterCommand = { features: 1, set: 2, remove: 3, get: 4 } as const
/** OVS_METER_ATTR_…; `kbps` is a flag without a value. */
export const meterAttr = { id: 1, kbps: 2, stats: 3, bands: 4, metersMax: 7 } as const
/** OVS_BAND_ATTR_… */
export const bandAttr = { type: 1, rate: 2, burst: 3, stats: 4 } as const
/** OVS_METER_BAND_TYPE_DROP */
export const meterBandDrop = 1
