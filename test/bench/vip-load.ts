/** Runs in a guest that counts instructions. Compares a VIP with IPVS (vip-hosts.ts), and prints one line of JSON. */
import { balanceWithIpvs, timeConnections } from './vip-hosts.ts'

console.log(JSON.stringify(await timeConnections(balanceWithIpvs, { rounds: 15, batch: 100 })))
