/** The product version. */
import { readVersion } from '../text/installation.ts'

/** The version in package.json. */
export const version: string = readVersion()
