/** Emulated network cards, in pairs. A cable joins each pair: two TAP devices on a bridge that only QEMU sees. */

/** The models of the pairs. The second pair of virtio cards is for a bond. */
export const cardModels = ['virtio-net-pci', 'e1000e', 'virtio-net-pci', 'vmxnet3'] as const

/** Returns the MAC address by which the guest finds a card. */
export function macOfCard(pair: number, end: number): string {
  return `52:54:00:00:0${pair}:0${end}`
}

/** Adds the cards to the emulator's command line, which then runs in a network namespace of its own. */
export function withCards(words: readonly string[]): readonly string[] {
  const cards = cardModels.flatMap((model, pair) =>
    [0, 1].map((end) => ({ model, pair, tap: `card${pair}${end}`, mac: macOfCard(pair, end) })),
  )
  const script = [
    ...cardModels.map((_, pair) => `ip link add cable${pair} up type bridge`),
    ...cards.map(
      ({ pair, tap }) =>
        `ip tuntap add ${tap} mode tap vnet_hdr; ip link set ${tap} up master cable${pair}`,
    ),
    'exec "$0" "$@"',
  ]
  const devices = cards.flatMap(({ model, tap, mac }) => [
    ...['-netdev', `tap,id=${tap},ifname=${tap},script=no,downscript=no,vnet_hdr=on`],
    ...['-device', `${model},netdev=${tap},mac=${mac},romfile=`],
  ])
  return ['unshare', '--net', 'sh', '-ec', script.join('\n'), ...words, ...devices]
}

/** Returns a script for the guest, which moves the cards of a pair into two namespaces and names them `name`. */
export function plugIn(pair: number, name: string, namespaces: readonly string[]): string {
  const moves = namespaces.map(
    (namespace, end) =>
      `ip link set "$(ip -br link | awk '/${macOfCard(pair, end)}/ { print $1 }')" netns ${namespace} name ${name}`,
  )
  return ['for m in virtio_net e1000e vmxnet3; do busybox modprobe $m; done', ...moves].join('\n')
}
