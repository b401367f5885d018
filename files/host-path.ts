/** The paths of the managed plugin, for which Docker mounts the host's /run and /var/lib below /host. */

/** Replaces the plugin's paths in a text with those that work in a command on the host. */
export function withHostPaths(text: string): string {
  return text.replace(/(?<=^|[\s'"(])\/host(?=\/(run|var\/lib)\/)/g, '')
}
