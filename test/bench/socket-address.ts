/** The number of consecutive ports on which a server of the benchmarks listens. */
export const portCount = 16

/** An address and port as struct sockaddr_in, linux/in.h. */
export function socketAddress(ip: number, port: number): Uint8Array {
  const bytes = new Uint8Array(16)
  const view = new DataView(bytes.buffer)
  // AF_INET, in the byte order of the machine.
  view.setUint16(0, 2, true)
  view.setUint16(2, port)
  view.setUint32(4, ip)
  return bytes
}
