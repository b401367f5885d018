/** The product version. */
import { readVersion } from '../files/installation.ts'

/** The version in package.json. */
export const version: string = readVersion()
