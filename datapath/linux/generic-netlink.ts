/** The lookup of generic netlink families (linux/genetlink.h), whose ids differ from boot to boot. */
import {
  decodeAttributes,
  findAttribute,
  NetlinkError,
  type NetlinkSocket,
  PayloadWriter,
} from './netlink.ts'

/** NETLINK_GENERIC */
export const genericProtocol = 16

/** GENL_ID_CTRL, CTRL_CMD_GETFAMILY and CTRL_ATTR_FAMILY_… */
const control = { family: 16, getFamily: 3, attrId: 1, attrName: 2 } as const

/** Returns the id of a family. The lookup makes the kernel load its module. @throws NetlinkError `ENOENT` */
export function findFamily(socket: NetlinkSocket, name: string): number {
  const payload = new PayloadWriter().u8(control.getFamily).u8(1).u16(0)
  const request = payload.attributeText(control.attrName, name).finish()
  const [reply] = socket.query(`find ${name}`, control.family, request)
  const attributes = decodeAttributes(reply?.payload.subarray(4) ?? new Uint8Array())
  const [low = 0, high = 0] = findAttribute(attributes, control.attrId) ?? []
  return low | (high << 8)
}

/** Like `findFamily`, but returns 0 if the kernel lacks the family. @throws NetlinkError */
export function findOptionalFamily(socket: NetlinkSocket, name: string): number {
  try {
    return findFamily(socket, name)
  } catch (error) {
    if (error instanceof NetlinkError && error.code === 'ENOENT') return 0
    throw error
  }
}
