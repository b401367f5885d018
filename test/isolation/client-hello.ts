/** TLS hellos from bytes, independently of the product's parser. */
import { type Bytes, u16 } from './frames.ts'

const sized = (bytes: Bytes): Bytes => [...u16(bytes.length), ...bytes]

/** Builds the extension `server_name` with any number of names. */
export function serverNames(...names: readonly string[]): Bytes {
  return [0, 0, ...sized(sized(names.flatMap((name) => [0, ...sized([...Buffer.from(name)])])))]
}

/** Builds the extension `padding`. */
export function padding(size: number): Bytes {
  return [0, 21, ...sized(new Array<number>(size).fill(0))]
}

/** Builds the handshake message of a ClientHello. */
export function helloMessage(...extensions: readonly Bytes[]): Bytes {
  const random = new Array<number>(32).fill(7)
  const body = [3, 3, ...random, 0, ...sized([0x13, 1]), 1, 0, ...sized(extensions.flat())]
  return [1, 0, ...sized(body)]
}

/** Puts a message into handshake records of at most `size` bytes. */
export function records(message: Bytes, size = message.length): Bytes {
  const count = Math.ceil(message.length / size)
  return Array.from({ length: count }, (_, at) => [
    ...[22, 3, 1],
    ...sized(message.slice(at * size, (at + 1) * size)),
  ]).flat()
}

/** Builds a ClientHello for a server, with some bytes after the name. */
export function hello(name: string, paddingSize = 8): Bytes {
  return records(helloMessage(serverNames(name), padding(paddingSize)))
}
